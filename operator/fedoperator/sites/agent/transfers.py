"""Moves the files of a piece of work between the site's folder and the gateway."""

import threading
from collections.abc import Mapping
from concurrent.futures import Future

from fedoperator.api.consent import NamedBase
from fedoperator.local.folder import Folder
from fedoperator.objects.remote import Offer, Unfit
from fedoperator.rounds.observed import Trouble
from fedoperator.sites.agent import basemodels, download, nofollow, storage, upload
from fedoperator.sites.agent.client import Client
from fedoperator.sites.agent.errors import GatewayError
from fedoperator.sites.agent.output import Output
from fedtrain.contract import Role

AT_ONCE = 4
"""Maximum number of models and outputs that the agent transfers at the same time; others wait."""


class Transfers:
    """Fetches models from the gateway and sends outputs to it, in threads of the client."""

    def __init__(self, client: Client, folder: Folder) -> None:
        self._client = client
        self._folder = folder
        self._room = threading.BoundedSemaphore(AT_ONCE)
        self._sending: dict[str, Client] = {}

    def fetch(self, offer: Offer, files: Mapping[str, int]) -> Future[None]:
        """Fetch the global model that the work needs. files: name → size of each file."""
        path, model = storage.model_folder(self._folder, offer), offer.task.model
        assert path is not None
        assert model is not None

        def fetch() -> None:
            with self._room:
                # A set of updates has no digest: the key holder checks the signatures in the set.
                digest = None if offer.task.role is Role.OPEN else model.digest
                staged = storage.staging_folder(self._folder, offer)
                download.fetched(self._client, offer.id, files, staged, digest)
                storage.remove_model(self._folder, offer)  # it may have another digest
                nofollow.move(staged, self._folder.exchange, path)

        return self._client.run(fetch)

    def fetch_base(self, offer: Offer, files: Mapping[str, int]) -> Future[basemodels.Stamps]:
        """Fetch the base model that the offer names. files: name → size of each file."""

        def fetch() -> basemodels.Stamps:
            with self._room:
                return basemodels.fetch(self._client, offer, files, self._folder)

        return self._client.run(fetch)

    def verify_base(self, base: NamedBase) -> Future[basemodels.Stamps | None]:
        """Hash the kept copy of a base model, and remove it if it is damaged."""
        return self._client.run(lambda: basemodels.verify(base, self._folder))

    def send(self, offer: Offer, output: Output) -> Future[None]:
        """Send the output of the work to the gateway."""
        client = self._sending[offer.id] = self._client.branch()

        def send() -> None:
            with self._room:
                upload.sent(client, offer.id, output, storage.memory_file(self._folder, offer))

        return self._client.run(send)

    def stop(self, id: str) -> None:
        """Stop sending the output of a piece of work."""
        client = self._sending.pop(id, None)
        if client is not None:
            client.give_up()


def trouble_of(error: BaseException) -> Trouble:
    """Why a transfer failed. The message is for the owner of the data; only the reason leaves the
    site. Raises `error` if a transfer cannot cause such an error."""
    if isinstance(error, GatewayError | Unfit):
        return Trouble(reason=error.reason, message=str(error))
    if isinstance(error, nofollow.NotRegular | ValueError):
        return Trouble(reason="OutputInvalid", message=str(error))
    if isinstance(error, OSError):
        return Trouble(reason="SiteDiskFailed", message=str(error))
    raise error
