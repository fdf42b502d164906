"""Writes the agent's part of the audit log: decisions, tasks and results.

A task or a result is recorded before the agent acts, and it waits for as long as that fails.
"""

import contextlib
import json
from collections.abc import Callable, Container, Iterator
from dataclasses import dataclass, field
from datetime import UTC, datetime

from fedoperator.api.consent import DEFAULT_LEDGER, ConsentSpec
from fedoperator.common import escape
from fedoperator.common.errors import UsageError
from fedoperator.kube import errors
from fedoperator.protocol.offers import Offer
from fedoperator.rounds.observed import Problem
from fedoperator.runtime.local_commands import NO_IMAGE
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.consent.base import ConsentStore
from fedoperator.sites.agent.ledger import shared_updates
from fedoperator.sites.agent.outgoing_files import Output
from fedoperator.sites.records.audit import authors, decisions, log
from fedoperator.sites.records.audit.log import Entry, Mark
from fedoperator.sites.records.audit.uploads import PLAIN, SEALED, SIGNED
from fedoperator.sites.records.consent import recipe_command, script_digests
from fedoperator.sites.records.consent.coverage import Consent
from fedoperator.sites.records.ledger import charged_data
from fedtrain.contract import ParticipantTask, Receipt, Role

_DIGEST_LIMIT = 200
_HOLDERS_LIMIT = 3


class NotRecorded(OSError):
    """The audit log cannot be written."""

    @property
    def problem(self) -> Problem:
        return Problem(reason="SiteDiskFailed", message=str(self))


@dataclass
class AuditRecorder:
    """Appends to the audit log in `folder`, and keeps its last digest in a consent's status.

    `renew_token` draws the token by which the gateway hears of a decision; see `restores`.
    """

    folder: RunDir
    consents: ConsentStore
    show: Callable[[str], None]
    renew_token: Callable[[], Problem | None]
    _drawn_for: dict[str, Entry] = field(default_factory=dict)
    _decisions: dict[str, Entry] | None = None
    _compared: dict[str, ConsentSpec | None] = field(default_factory=dict)
    _rosters: set[str] = field(default_factory=set)
    _authors: set[str] = field(default_factory=set)
    _saved: Mark = log.START
    _mismatches: set[str] = field(default_factory=set)
    _unused: dict[str, Entry] = field(default_factory=dict)
    _error: str = ""

    def poll(self, offered: Container[str]) -> None:
        """Record what the owner has changed, and update `status.log`. Raises ClusterError."""
        self._unused = {name: one for name, one in self._unused.items() if name in offered}
        try:
            consents = self.record_changes()
            # If the owner is changing the consent just now, the next poll tries again.
            with contextlib.suppress(UsageError, errors.Conflict, errors.Gone):
                self._save_mark(consents)
        except OSError as error:
            self._show_error(error)
        else:
            self._error = ""

    def record_decisions(self) -> None:
        """Record what the owner has changed, without waiting for the next poll."""
        try:
            self.record_changes()
        except OSError as error:
            self._show_error(error)

    @contextlib.contextmanager
    def record_task(self, offer: Offer, consent: Consent) -> Iterator[None]:
        """Record a task that the block starts. Raises NotRecorded."""
        self._record_once(offer, consent, describe_task(offer, consent))
        yield
        del self._unused[offer.id]

    def record_upload(self, offer: Offer, consent: Consent, output: Output) -> Problem | None:
        """Record an output in the log and in `status.sent`. If that fails, return why; the output
        must then stay at the site. Raises ClusterError."""
        try:
            self._record_once(offer, consent, describe_result(offer, output))
            self.consents.count_upload(offer, output.size, datetime.now(UTC))
        except NotRecorded as error:
            return error.problem
        except (UsageError, OSError) as error:
            reason = "SiteDiskFailed" if isinstance(error, OSError) else "ConsentMissing"
            message = f"the upload cannot be recorded in the consent: {error}"
            return Problem(reason=reason, message=message)
        del self._unused[offer.id]
        return None

    def record_withheld(self, offer: Offer, consent: Consent, problem: Problem) -> Problem | None:
        """Record why an output stays at the site. If that fails, return why."""
        why = {"reason": problem.reason, "message": problem.message}
        try:
            self._record_decision(consent.name, consent)
            self._append(_identify("withheld", offer) | why)
        except NotRecorded as error:
            return error.problem
        return None

    def record_changes(self) -> list[Consent]:
        """Like `record_decisions`, but returns the valid consents, and raises OSError."""
        consents = self.consents.read_all()
        for name in sorted(consents.keys() | self._load_decisions().keys()):
            self._record_decision(name, consents.get(name, Consent(name=name)))
        return [consent for consent in consents.values() if consent is not None]

    def _show_error(self, error: OSError) -> None:
        if str(error) != self._error:
            what = "" if isinstance(error, NotRecorded) else "status.log cannot be written: "
            self.show(escape.line(f"{what}{error}; retrying"))
        self._error = str(error)

    def _record_once(self, offer: Offer, consent: Consent, entry: Entry) -> None:
        """Append an entry, unless the last try already did so and then failed."""
        self._record_decision(consent.name, consent)
        if json.dumps(self._unused.get(offer.id)) != json.dumps(entry):  # NaN equals no NaN
            self._append(entry)
            self._unused[offer.id] = entry

    def _record_decision(self, name: str, consent: Consent | None) -> None:
        """Record the consent's roster and its answer if they are new. None is an invalid one."""
        latest, spec = self._load_decisions(), None if consent is None else consent.spec
        roster = consent and decisions.describe_roster(consent)
        if roster and roster["fingerprint"] not in self._rosters:
            self._append(roster)
            self._rosters.add(roster["fingerprint"])
        if name not in self._compared or self._compared[name] != spec:
            for entry in decisions.list_changes(name, spec, latest.get(name)):
                if decisions.may_restrict(entry):
                    self._draw_token(name, entry)
                whole = entry
                if consent is not None:
                    whole = decisions.add_request(entry, consent)
                    whole = authors.add_author(whole, consent.spec, self._authors)
                self._append(whole)
                self._authors.add(authors.identify(whole))
                self._drawn_for.pop(name, None)
                latest[name] = entry
            self._compared[name] = spec

    def _draw_token(self, name: str, entry: Entry) -> None:
        """This comes before the entry, so that a crash cannot leave that without a token."""
        if self._drawn_for.get(name) != entry:  # or else only the log has failed the last time
            if (problem := self.renew_token()) is not None:
                raise NotRecorded(problem.message)
            self._drawn_for[name] = entry

    def _load_decisions(self) -> dict[str, Entry]:
        if self._decisions is None:
            with self._explain_errors():
                events = (*decisions.EVENTS, decisions.ROSTER)
                entries = [
                    one for one in log.read_entries(self.folder.root) if one["event"] in events
                ]
            self._decisions = decisions.find_latest(entries)
            self._rosters = {str(one["fingerprint"]) for one in entries if "fingerprint" in one}
            self._authors = set(map(authors.identify, entries))
            self._compared = {}
        return self._decisions

    def _save_mark(self, consents: list[Consent]) -> None:
        """Store the last entry's digest in the consent that it is about, or else in another."""
        with self._explain_errors():
            last = next(log.read_backwards(self.folder.root), None)
        if last is None or last[0] == self._saved or not consents:
            return
        mark, name = last[0], decisions.name_consent(last[1])
        consent = next((one for one in consents if one.name == name), consents[0])
        if consent.status.log != str(mark):
            mark = self._record_mismatch(consent) or mark
            self.consents.update_status(consent.name, log=str(mark))
        self._saved = mark

    def _record_mismatch(self, consent: Consent) -> Mark | None:
        """If the log lacks the consent's old mark, record that before the mark is overwritten."""
        old = consent.status.log
        if old is None or old in self._mismatches:
            return None
        with self._explain_errors(), contextlib.suppress(ValueError):
            if log.has_entry(self.folder.root, log.parse_mark(old)):
                return None
        training, _, participant = consent.name.partition(".")
        about = {"training": training, "participant": participant}
        mark = self._append({"event": log.MISMATCH, **about, "expected": old})
        self.show("the audit log was changed or replaced; run `fedtrain site log --verify`")
        self._mismatches.add(old)
        self._decisions = None  # the log may have lost them
        return mark

    def _append(self, entry: Entry) -> Mark:
        fields = dict(entry)
        with self._explain_errors():
            return log.append(self.folder.root, fields.pop("event"), fields)

    @contextlib.contextmanager
    def _explain_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            path, why = self.folder.root / log.FOLDER / log.LOG_FILE, error.strerror or error
            raise NotRecorded(
                f"the audit log {path} cannot be written ({why}), and nothing starts or leaves "
                "without it; free some space, or correct its permissions"
            ) from error


def describe_task(offer: Offer, consent: Consent) -> Entry:
    """The entry for a task; its `digest` is that of the image, or of the scripts on a machine."""
    task, trainer, asked = offer.task, offer.trainer, consent.status.asked
    code: Entry = {}
    if asked is not None and asked.scripts is not None:
        code = {"digest": script_digests.combine(asked.scripts), "scripts": asked.scripts}
    elif trainer.image not in (None, NO_IMAGE):
        image, _, digest = str(trainer.image).partition("@")
        code = {"digest": digest or None, "image": image}
    charged: Entry = {}
    if task.budget is not None and task.role is Role.TRAIN:
        data = charged_data.find_data(consent, consent.spec)
        charged = {"ledger": consent.spec.give.ledger or DEFAULT_LEDGER, "data": data}
    return {
        **_identify("task", offer),
        **code,
        **charged,
        "command": recipe_command.list_words(trainer, consent.spec.give),
        "parameters": dict(task.parameters) or None,
        "model": None if task.model is None else task.model.digest,
        **({"probe": True} if task.probe else {}),
    }


def describe_result(offer: Offer, output: Output) -> Entry:
    """The entry for an output, whose figures are those of its receipt as it leaves the site."""
    digest = json.loads(output.receipt).get("digest")
    entry = {
        **_identify("result", offer),
        "bytes": output.size,
        "digest": digest[:_DIGEST_LIMIT] if isinstance(digest, str) else None,
        "files": output.sizes or None,
        "receipt": log.hash_line(output.receipt.encode()),
    }
    if offer.task.role is Role.INIT:
        return entry
    receipt = Receipt.from_json(output.receipt)
    return entry | {
        "samples": receipt.samples,
        "steps": receipt.steps,
        "epsilon": receipt.epsilon,
        # That epsilon then holds only if secure aggregation does.
        "noise": "shared" if shared_updates.has_share(offer.task) else None,
        "metrics": dict(receipt.metrics),
        "before": dict(receipt.before) or None,
        "counts": None if output.counts is None else log.hash_line(output.counts.encode()),
        **(_describe_protection(offer.task, receipt) if offer.task.role is Role.TRAIN else {}),
    }


def _describe_protection(task: ParticipantTask, receipt: Receipt) -> Entry:
    """What the task has asked for and the update's receipt confirms. Either alone is not enough."""
    is_signed = task.roster is not None and receipt.roster == task.roster and receipt.signature
    seeds = receipt.seeds if is_signed and task.sealing is not None else None
    holders = sorted(name[:_DIGEST_LIMIT] for name in seeds or ())
    return {
        "budget": None if task.budget is None else task.budget["epsilon"],
        "protection": SEALED if holders else SIGNED if is_signed else PLAIN,
        "holders": holders[:_HOLDERS_LIMIT] or None,
    }


def _identify(event: str, offer: Offer) -> Entry:
    task = offer.task
    return {
        "event": event,
        "training": task.training,
        "uid": task.uid,
        "participant": task.participant,
        "role": task.role.capitalize(),
        "round": task.round,
        "attempt": task.attempt,
    }
