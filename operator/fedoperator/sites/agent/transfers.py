"""Moves the files of a piece of work between the site's folder and the gateway."""

import threading
from collections.abc import Container, Mapping
from concurrent.futures import Future
from dataclasses import replace

from fedoperator.local.folder import Folder
from fedoperator.objects.remote import Offer, Unfit
from fedoperator.rounds.observed import Trouble
from fedoperator.sites.agent import download, storage, upload
from fedoperator.sites.agent.client import Client
from fedoperator.sites.agent.errors import GatewayError
from fedoperator.sites.agent.steps import DETAILS
from fedtrain.contract import Receipt, Role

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
                storage.remove_model(self._folder, offer)  # it may have another digest
                # A set of updates has no digest: the key holder checks the signatures in the set.
                digest = None if offer.task.role is Role.OPEN else model.digest
                download.fetched(self._client, offer.id, files, path, digest)

        return self._client.run(fetch)

    def send(self, offer: Offer, metrics: Container[str] | None) -> Future[int]:
        """Send the output of the work to the gateway. The future's result is the output's size in
        bytes. metrics: names of the metrics that may leave the site, or None for all metrics."""
        path, name = storage.output_folder(self._folder, offer), offer.receipt_name
        client = self._sending[offer.id] = self._client.branch()

        def send() -> int:
            with self._room:
                text = (path / name).read_text()
                if offer.task.role is not Role.INIT:
                    text = without_private_metrics(text, metrics)
                memory = storage.memory_file(self._folder, offer)
                upload.sent(client, offer.id, path, name, text, memory)
            return sum(file.stat().st_size for file in path.iterdir())

        return self._client.run(send)

    def stop(self, id: str) -> None:
        """Stop sending the output of a piece of work."""
        client = self._sending.pop(id, None)
        if client is not None:
            client.give_up()


def without_private_metrics(text: str, allowed: Container[str] | None) -> str:
    """The text of a receipt with the allowed metrics only.

    allowed: names of metrics that may leave the site, or None for all metrics. Raises ValueError if
    `text` is not a receipt.
    """
    if allowed is None:
        return text
    receipt = Receipt.from_json(text)
    metrics, before = (
        {name: value for name, value in measured.items() if name in allowed}
        for measured in (receipt.metrics, receipt.before)
    )
    return replace(receipt, metrics=metrics, before=before).to_json()


def trouble_of(error: BaseException) -> Trouble:
    """Why a transfer failed, in words that may leave the site. Raises `error` if a transfer cannot
    cause such an error."""
    if isinstance(error, GatewayError | Unfit):
        return Trouble(reason=error.reason, message=str(error))
    if isinstance(error, OSError):  # `strerror` leaves out the path, which must stay at the site
        return Trouble(reason="SiteDiskFailed", message=error.strerror or DETAILS)
    if isinstance(error, ValueError):  # the output's receipt is invalid
        return Trouble(reason="OutputInvalid", message=DETAILS)
    raise error
