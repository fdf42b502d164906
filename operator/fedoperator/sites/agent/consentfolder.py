"""The consents of a site without Kubernetes, one for each participant of a training.

The agent writes the coordinator's request into the status of the consent. The owner of the data
answers on the agent's terminal, by `fedtrain consent`, or with an editor.
"""

import contextlib
import shlex
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path

from fedoperator.api.consent import Allowed, ConsentSpec
from fedoperator.local import visible
from fedoperator.local.folder import Folder, Refused
from fedoperator.objects.remote import Offer, Unfit
from fedoperator.sites.agent import consentfile, ledgers, question
from fedoperator.sites.agent.consentfile import ConsentFile
from fedoperator.sites.agent.workplace import Answer, ask_for_copy
from fedoperator.sites.consent import Consent, name_for, refusals

SETTLING = 2.0
"""Seconds until the agent treats a consent's file as deleted or broken, because editors write a
file in several steps."""


@dataclass(slots=True)
class ConsentFolder:
    """The consents of a site, as files in a folder, which is made for the first request. site: name
    of the site in questions to the owner. allows_all: whether the owner allows all requests without
    being asked. roster: fingerprint of the list of participants' keys that the site has accepted,
    or None if the site signs nothing. _declined: name of a consent → the last request that the
    owner has not allowed; the agent does not ask about this request again."""

    folder: Path
    site: str = "this site"
    allows_all: bool = False
    roster: str | None = None
    _files: dict[str, ConsentFile] = field(default_factory=dict)
    _broken_since: dict[str, float] = field(default_factory=dict)
    _declined: dict[str, Allowed] = field(default_factory=dict)

    def answer(self, offer: Offer, now: datetime, *, is_newest: bool = True) -> Answer:
        answer = self._compared(offer, now, is_newest)
        if self.allows_all and answer.refusals and not answer.is_final:
            # `allow` raises Refused if the consent's file has a mistake, which `answer` names.
            with contextlib.suppress(Refused):
                self.allow(offer)
                return self._compared(offer, now, is_newest)
        return answer

    def _compared(self, offer: Offer, now: datetime, is_newest: bool) -> Answer:
        name = name_for(offer)
        file, site = self._settled(name), Folder(self.folder.parent)
        if file.mistakes:
            first = "the file with the owner's consent has a mistake"
            return Answer(file.consent, [first, *file.mistakes])
        try:
            refused = refusals(file.consent, offer, now)
            lacks = [] if refused else list(self._lacks(offer))
            if not refused and file.consent.spec.give.base_folder is None:
                lacks += ask_for_copy(offer)
            if not refused:
                lacks += ledgers.obstacles(site, offer, file.consent.spec.give)
            consent = file.consent.asked(offer, now, [*refused, *lacks])
            consent = consent.with_ledgers(ledgers.describe(site))
        except Unfit as unfit:
            return Answer(file.consent, [str(unfit)])
        is_news = is_newest and consent.status != file.consent.status
        if is_news and name not in self._broken_since:
            # If an editor has just broken the file, the agent reports the mistake when it next
            # reads the file.
            with contextlib.suppress(Refused):
                consentfile.change(self._path(name), status=consent.status)
        return Answer(consent, refused, lacks, has_copy=consent.spec.give.base_folder is not None)

    def ask(self, offer: Offer) -> None:
        name = name_for(offer)
        file = consentfile.load(self._path(name))
        consent, asked = file.consent, file.consent.status.asked
        if not file.is_usable or asked is None or self._declined.get(name) == asked:
            return
        spec = question.allowing(consent, datetime.now(UTC) + question.TERM)

        def has_changed() -> bool:
            current = consentfile.load(self._path(name), file)
            return current.is_usable and current.consent.spec != consent.spec

        try:
            agreed = question.ask(consent, spec, self.site, has_changed)
            if consentfile.load(self._path(name)).consent.spec != consent.spec:
                print(f"the consent {name} has a newer answer; yours is not saved")
                return
            self.save(name, spec if agreed else question.declining(consent))
        except question.AnsweredElsewhere:
            print(f"the question about {name} was answered elsewhere", flush=True)
            return
        except EOFError:  # the terminal was closed; the owner can still run `fedtrain consent`
            agreed = False
        except Refused as refused:  # the owner has just broken the consent's file
            print(visible.lines(str(refused)))
            return
        if not agreed:
            self._declined[name] = asked

    def _lacks(self, offer: Offer) -> Iterator[str]:
        """Why the agent cannot start work that the owner allows: the training and the site do not
        have the same roster."""
        wanted = offer.task.roster
        if wanted == self.roster:
            return
        if self.roster is None:
            yield "the training needs signed updates; start the agent with --identity"
        elif wanted is None:
            yield (
                "the training has no roster, and this site has an identity; add the roster, or "
                "start the agent without --identity"
            )
        else:
            sentence = f"the training has the roster {wanted}, and the site accepted {self.roster}"
            yield f"{sentence}; correct the training, or run `fedtrain keys accept` and start again"

    def command(self, offer: Offer) -> str:
        out, here = self.folder.parent, Path.cwd()
        shown = out.relative_to(here) if out.is_relative_to(here) else out
        return f"fedtrain consent {name_for(offer)} --out {shlex.quote(str(shown))}"

    def allow(self, offer: Offer) -> None:
        """Change the consent for the offer, so that it allows the coordinator's last request."""
        name = name_for(offer)
        self.save(name, question.allowing(self.read(name), datetime.now(UTC) + question.TERM))

    def count(self, offer: Offer, size: int, now: datetime) -> None:
        name = name_for(offer)
        consentfile.change(self._path(name), status=self.read(name).counted(size, now))

    def read(self, name: str) -> Consent:
        """The consent named `name`. Raises Refused if the file is missing or has a mistake."""
        found = consentfile.load(self._path(name))
        if found.version is None:
            known = ", ".join(sorted(path.stem for path in self.folder.glob("*.yaml"))) or "none"
            raise Refused(f"{self.folder} has no request {name[:90]!r}; its requests: {known}")
        if found.mistakes:
            raise Refused("\n".join(found.mistakes))
        return found.consent

    def save(self, name: str, spec: ConsentSpec) -> None:
        """Write the owner's answer into the file of the consent. Raises Refused if the file has a
        mistake."""
        consentfile.change(self._path(name), spec=spec)

    def _path(self, name: str) -> Path:
        return self.folder / f"{name}.yaml"

    def _settled(self, name: str) -> ConsentFile:
        """The consent's file as it is now, or as it was before an editor began to replace it."""
        known = self._files.get(name)
        found = consentfile.load(self._path(name), known)
        if known is not None and known.is_usable and not found.is_usable:
            since = self._broken_since.setdefault(name, time.monotonic())
            if time.monotonic() - since < SETTLING:
                return known
        self._broken_since.pop(name, None)
        self._files[name] = found
        return found
