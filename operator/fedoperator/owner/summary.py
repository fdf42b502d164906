"""What `fedtrain describe` shows at a site: the agent, and each training that has asked for it."""

import contextlib
import os
import shlex
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from fedoperator.api.consent import DEFAULT_LEDGER
from fedoperator.api.consent_status import Blocker
from fedoperator.client.export_command import choose_folder
from fedoperator.common import escape
from fedoperator.common.errors import UsageError
from fedoperator.common.formatting import pluralize
from fedoperator.owner.page.running import LACKS, describe_absence
from fedoperator.owner.site import Site, Snapshot
from fedoperator.report.text import closing_advice
from fedoperator.rounds.observed import AttemptKey
from fedoperator.rounds.status.activity_text import format_progress
from fedoperator.runtime import status_file
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records import join_options
from fedoperator.sites.records.audit import log, uploads
from fedoperator.sites.records.consent import (
    blockers,
    changes,
    earlier,
    layout,
    request_text,
    roster_check,
    specs,
)
from fedoperator.sites.records.consent.coverage import Consent
from fedoperator.sites.records.consent.overview import Overview
from fedoperator.sites.records.ledger import location, overview
from fedoperator.sites.records.results import adapted, final_models
from fedoperator.sites.records.results.history import History
from fedoperator.sites.records.results.lines import describe_choice
from fedoperator.sites.records.storage import LOG_FILE
from fedoperator.verdicts import fine_tuned, gain, gain_text, model_choice, next_steps
from fedtrain.common import file_status
from fedtrain.common.sizes import format_bytes

_Fields = Iterator[tuple[str, str]]


def summarize(snapshot: Snapshot) -> list[str]:
    """A paragraph about the agent on a machine, and one for each consent."""
    site = snapshot.site
    paragraphs = [list(_describe_consent(snapshot, consent)) for consent in snapshot.consents]
    if site.folder is not None:
        paragraphs.insert(0, list(_describe_agent(snapshot, site.folder)))
    lines = []
    for fields in paragraphs:
        lines += ["", *(escape.line(f"{label + ':':<13}{text}") for label, text in fields if text)]
    return lines[1:]


def to_json(snapshot: Snapshot) -> dict[str, Any]:
    site = snapshot.site
    document: dict[str, Any] = {
        "consents": [consent.to_object() for consent in snapshot.consents],
        "errors": snapshot.errors,
    }
    if site.folder is not None:
        document["running"] = site.folder.is_locked
        document["results"] = [str(path) for path in final_models.list_results(site.folder.root)]
    return document


def _describe_agent(snapshot: Snapshot, folder: RunDir) -> _Fields:
    state = "running" if folder.is_locked else f"not running; {advise_start(folder)}"
    yield "Agent", f"{state}, without a connection" if snapshot.is_cut_off else state
    if file_status.exists(folder.root / LOG_FILE):
        yield "Log", str(folder.root / LOG_FILE)
    for path in final_models.list_results(folder.root):
        yield "Result", str(path)
        yield from _describe_gains(path)
    if not snapshot.consents:
        yield "Requests", "none so far"


def advise_start(folder: RunDir) -> str:
    """Only a site that has joined with an invitation remembers its options."""
    command = f"`fedtrain site run --out {shlex.quote(str(folder.root))}`"
    if not os.path.exists(folder.root / join_options.FILE):
        command += " with the gateway's URL, --name and --scripts as before"
    return f"to start it, run {command}"


def _describe_gains(path: Path) -> _Fields:
    try:
        result = final_models.read_result(path)
    except UsageError as error:
        yield "Problem", str(error)
        return
    if choice := describe_choice(result.round, result.last_round):
        yield "Model", choice
    for text in result.list_caveats():
        yield "Caveat", text
    has_advice = False
    for name, own in result.figures.items():
        if found := own.judge(result.criterion):
            yield "Verdict", f"for {name}, {gain_text.describe(found)}"
        if own.constant:
            yield "Accuracy", f"for {name}: {gain_text.describe_constant(own.constant)}"
        if advice := model_choice.advise(name, own.to_scores(), result.criterion):
            has_advice = True
            yield "Advice", advice
    folders = adapted.list_folders(path)
    yield from (("Fine-tuned", str(folder)) for folder in folders)
    if folders and not has_advice:  # which says so too
        yield "Caveat", fine_tuned.MAY_FORGET
    yield "Next step", suggest_use(path, result) or closing_advice.HAS_LOST


def suggest_use(folder: Path, result: final_models.StoredResult) -> str:
    """The command that uses a site's result, or "" if the site's own scores speak against it."""
    scores = {name: own.to_scores() for name, own in result.figures.items()}
    if next_steps.has_lost(gain.judge_all(scores, result.criterion)):
        return ""
    out = shlex.quote(choose_folder(folder.name))
    commands = closing_advice.Commands(source=shlex.quote(str(folder)), out=out)
    return commands.export() if result.recipe is None else f"{commands.predict} > {out}.txt"


def _describe_consent(snapshot: Snapshot, consent: Consent) -> _Fields:
    site, status, asked = snapshot.site, consent.status, consent.status.asked
    yield "Name", consent.name + ("" if asked is None else f" (training {asked.training})")
    if consent.name in snapshot.errors:
        yield "Consent", f"invalid, so nothing runs: {snapshot.errors[consent.name]}"
        return
    if asked is None:
        yield "Consent", "the coordinator has not asked yet"
        return
    history = {} if site.folder is None else History(site.folder.root).entries
    ended = history.get(asked.training)
    phase = "" if ended is None else ended.phase
    yield "Coordinator", (status.context.coordinator if status.context else None) or ""
    if ended is not None and phase:
        yield "Status", f"{phase} (round {ended.round})"
    rounds = status.context.rounds if status.context else None
    yield "Rounds", "" if rounds is None or phase else f"{rounds or 'none'} planned"
    if not phase:
        request = Overview.of(consent, consent.spec.replace(allow=asked))
        yield "Starts from", request.describe_start()
        yield "With", request.describe_members(12)
    answer, is_allowed = describe_answer(consent)
    yield "Consent", answer
    if is_allowed:
        yield "Data", request_text.describe_data(consent, consent.spec, on_cluster=site.on_cluster)
    if (shown := status.activity) is not None:
        for task in shown.tasks:
            what = f"{task.role} in round {task.round}, as of {shown.updated_at:%H:%M:%S %Z}"
            yield "Running", f"{what}: {format_progress(task, shown.updated_at)}"
        if not phase:
            yield "Problem", LACKS[shown.lacks] if shown.lacks else ""
            yield "Missing", describe_absence(consent.name, shown)
    yield "Sent", describe_sent(consent)
    yield "Ledger", _describe_ledger(site, consent)
    failures = list(list_failures(site, consent))
    yield from (("Failed", failure) for failure in failures)
    is_waiting = status.state != "Refused" and not phase
    blocked_by = blockers.list_lines(list_blockers(consent)) if is_waiting else []
    if is_waiting and not consent.is_refused:
        yield from _describe_changes(site, consent)
        yield "Warning", "" if blocked_by else roster_check.describe_mismatch(consent) or ""
    when = " (when the agent last ran)" if site.is_stopped else ""
    yield from (("Blocked by", line + when) for line in blocked_by)
    held_by = status.waiting or (shown and shown.problem) or ""
    yield "Waiting for", held_by if is_waiting and is_allowed else ""
    if is_waiting and (blocked_by or not is_allowed) and not consent.is_refused:
        remedy = "fix the problem above, or run " if blocked_by else ""
        yield "Next step", f"{remedy}fedtrain consent {consent.name} {site.flags}"
    elif failures and phase != "Succeeded":
        yield "Next step", f"fedtrain logs {consent.name} {site.flags} --failed"


def describe_answer(consent: Consent) -> tuple[str, bool]:
    """The owner's answer to the last training that has asked, and whether it allows any work. The
    status may be older, because the agent updates it only while it has a task."""
    allow, asked = consent.spec.allow, consent.status.asked
    assert asked is not None
    if consent.is_refused:
        return "withdrawn" if consent.is_withdrawn else "refused", False
    if allow is None or allow.training != asked.training:
        return "waiting for your answer", False
    if allow.until is None:
        return "allowed", True
    is_valid = datetime.now(UTC) < allow.until
    return f"{'allowed until' if is_valid else 'expired on'} {allow.until:%Y-%m-%d}", is_valid


def list_blockers(consent: Consent) -> list[Blocker]:
    """Why a training that the owner allows does not run, without what the status says about an
    answer that the owner has replaced since."""
    if not describe_answer(consent)[1]:
        return []
    found = blockers.read(consent.status)
    if any(blocker.reason in blockers.OPEN_QUESTIONS for blocker in found):
        return []
    if specs.allows_last_request(consent):
        return [blocker for blocker in found if blocker.reason not in blockers.CHANGED_REQUESTS]
    return found


def describe_sent(consent: Consent) -> str:
    """What has left for the last training that has asked."""
    sent, asked = consent.status.sent, consent.status.asked
    assert asked is not None
    if not sent.updates or sent.training not in (None, asked.training):
        return "nothing"
    last = "" if sent.last is None else f", the last at {sent.last:%Y-%m-%d %H:%M %Z}"
    return f"{pluralize(sent.updates, 'result')}, {format_bytes(sent.bytes)}{last}"


def _has_ledgers(root: Path) -> bool:
    return location.is_migrated(root) or file_status.is_dir(root / "scratch")


def renew_ledgers(consent: Consent, folder: RunDir | None) -> Consent:
    """The consent, for display, with what the ledgers in `folder` have spent by now. Its own
    status is only as recent as the agent's last look at its request."""
    if folder is not None and _has_ledgers(folder.root):
        return consent.with_status(ledgers=overview.describe(folder))
    dated = {name: f"{text} (as of the last task)" for name, text in consent.status.ledgers.items()}
    return consent.with_status(ledgers=dated)


def _describe_ledger(site: Site, consent: Consent) -> str:
    name = consent.spec.give.ledger or DEFAULT_LEDGER
    return renew_ledgers(consent, site.folder).status.ledgers.get(name, "")


def list_failures(site: Site, consent: Consent) -> Iterator[str]:
    """The failed tasks on a machine that the coordinator still lists and the site is not past."""
    if site.folder is None or consent.status.asked is None:
        return
    for path in sorted(site.folder.children.glob(f"{consent.status.asked.training}.*")):
        task = status_file.read(path.name, site.folder)
        if not (task and task.problem and task.key.participant == consent.name.partition(".")[2]):
            continue
        if not _is_overcome(site.folder.root, consent.status.asked.training, task.key):
            what = f"{task.key.role} in round {task.key.round}, attempt {task.key.attempt}"
            yield f"{what}: {task.problem.reason}: {task.problem.message}"


def _is_overcome(root: Path, uid: str, failed: AttemptKey) -> bool:
    """Whether a later task of the same kind has a result, or any task that cannot have overlapped
    with the failed one, because an evaluation may never be repeated."""
    wanted = {"event": uploads.EVENT, "uid": uid, "participant": failed.participant}
    with contextlib.suppress(OSError):  # then the failure is still shown
        for _, entry in log.read_backwards(root):
            if not wanted.items() <= entry.items():
                continue
            number, attempt = (uploads.read_count(entry, name) for name in ("round", "attempt"))
            if number > failed.round + 1:
                return True
            if entry.get("role") == failed.role.capitalize():
                return (number, attempt) > (failed.round, failed.attempt)
    return False


def _describe_changes(site: Site, consent: Consent) -> Iterator[tuple[str, str]]:
    """Labeled lines about an open request. A consent that covers its request has none."""
    allow, asked = consent.spec.allow, consent.status.asked
    assert asked is not None
    is_renewal = allow is not None and allow.training == asked.training
    if is_renewal and not blockers.read(consent.status):
        return
    out = None if site.folder is None else site.folder.root
    found = changes.compare(consent, earlier.find(consent, site.read_all()), out)
    if found is None or (is_renewal and not found.items):
        return
    yield "Changes", found.headline
    for change in found.items:
        yield "Warning" if change.is_weaker else "Changed", f"{change.text} {change.note}".rstrip()
        yield from (("Diff", line.lstrip()) for line in layout.format_diff(change.diff))
