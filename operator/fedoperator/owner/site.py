"""A site as its owner reaches it: through the agent's folder, or through a namespace."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass

from fedoperator.api.consent import Author, ConsentSpec
from fedoperator.api.consent_status import SiteActivity
from fedoperator.runtime.data_check import Reader
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records import new_data, other_limits
from fedoperator.sites.records.audit import authors
from fedoperator.sites.records.consent.coverage import Consent
from fedoperator.sites.records.ledger import charged_data

KEY_FILE = "key"
"""The name of the secret key in an identity's folder or Secret."""


@dataclass(frozen=True, slots=True)
class Snapshot:
    """Some of a site's consents as they were read, and why those in `errors` are invalid."""

    site: Site
    consents: list[Consent]
    errors: dict[str, str]
    activity: SiteActivity | None = None
    """That of the whole site, where its agent has a place for that besides the consents."""

    @property
    def is_cut_off(self) -> bool:
        """Whether the agent says that it has no connection to the coordinator."""
        shown = (self.activity, *(consent.status.activity for consent in self.consents))
        return any(one is not None and one.lacks == "Gateway" for one in shown)


class Site(ABC):
    """What the commands and the web page do with a site. Every method may raise UsageError.

    Attributes:
        name: What a request calls the site.
        flags: The options that select it in a command.
        folder: The agent's folder, unless the site is on a cluster.
    """

    name: str
    flags: str
    folder: RunDir | None = None

    @property
    def on_cluster(self) -> bool:
        return self.folder is None

    @property
    def is_stopped(self) -> bool:
        """Whether the agent is known not to run."""
        return self.folder is not None and not self.folder.is_locked

    @abstractmethod
    def read(self, name: str) -> Consent:
        """Read a consent, which must exist and be valid."""

    @abstractmethod
    def read_all(self) -> list[Consent]:
        """All valid consents."""

    @abstractmethod
    def take_snapshot(self, wanted: str | None = None) -> Snapshot:
        """All consents with what their tasks are doing, or those of the `wanted` name."""

    @abstractmethod
    def save(self, name: str, spec: ConsentSpec) -> None:
        """Replace the spec of the consent that was last read."""

    @abstractmethod
    def read_identity(self, consent: Consent) -> tuple[bytes, bytes]:
        """The site's secret key, and the roster that it has accepted or nothing."""

    @abstractmethod
    def store_roster(self, consent: Consent, text: str) -> None:
        """Put a roster beside the site's secret key."""

    @abstractmethod
    def run_privacy(self, name: str, words: Sequence[str], author: Author) -> str:
        """Run `fedtrain privacy WORDS` where the ledger `name` is, and return its output."""

    @abstractmethod
    def find_account(self) -> str | None:
        """The login or Kubernetes user with whose rights this process acts, if it is known."""

    def identify(self, form: Mapping[str, str] | None = None) -> Author:
        """Who runs this command, or has sent this `form` from the web page."""
        if form is None:
            return Author(via="Command", account=self.find_account())
        name = authors.clean_name(form.get("author", ""))
        return Author(via="Page", account=self.find_account(), typed_name=name)

    def add_identity(self, spec: ConsentSpec) -> ConsentSpec:
        """`spec` with the site's identity, if a consent has to name that."""
        return spec

    def add_roster(self, consent: Consent, spec: ConsentSpec) -> Consent:
        """The consent with the facts from the site's roster, if the agent cannot record them."""
        return consent

    def check_roster(self, spec: ConsentSpec) -> ConsentSpec:
        """`spec` as it may be saved, given the roster that the site has accepted."""
        return spec

    def list_other_limits(self, consent: Consent, spec: ConsentSpec) -> list[str]:
        """Describe the limits of the account's other folders that an answer would escape."""
        return [] if self.folder is None else other_limits.describe(self.folder.root, consent, spec)

    def check_data(self, consent: Consent, spec: ConsentSpec, reader: Reader) -> str:
        """Raise FieldError if the data is unusable, or another ledger counts it, which on a cluster
        only the agent can tell. Returns a warning if the data cannot be checked."""
        assert self.folder is not None
        charged_data.check_answer(self.folder.root, consent, spec)
        return new_data.check(consent, spec, reader)

    def update(self, name: str, change: Callable[[Consent], ConsentSpec | None]) -> None:
        """Save what `change` makes of the latest consent, unless that is None."""
        if (spec := change(self.read(name))) is not None:
            self.save(name, spec)
