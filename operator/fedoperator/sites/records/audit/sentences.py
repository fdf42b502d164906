"""Puts the entries of an audit log into words that need no glossary.

A sentence never has an entry's `error` or `message`, because those may quote a record, nor a data
file's name, which may be a person's. Any value may come from the coordinator or a script, so none
is trusted to have its usual type.
"""

import re
from collections.abc import Callable, Mapping

from fedoperator.common import escape
from fedoperator.common.formatting import join_first, pluralize, truncate
from fedoperator.sites.records.audit import (
    authors,
    decisions,
    ledger_changes,
    log,
    trained_files,
    uploads,
)
from fedoperator.sites.records.audit.log import Entry
from fedoperator.sites.records.audit.uploads import Kind, read_count
from fedtrain.common.sizes import format_bytes
from fedtrain.contract import format_epsilon

_VALUE_LIMIT = 120
_METRICS_LIMIT = 20
_REASON = re.compile("[A-Z][A-Za-z]{1,60}")

_WORK = {
    "init": "create the untrained first model",
    "train": "train on your data",
    "evaluate": "test the shared model on your data",
    "personalize": "adapt the shared model to your data",
    "alone": "train a comparison model on your data alone",
    "open": "help to open the sum of the masked updates",
}
_LIVE_LOSS = " The coordinator may watch the training loss, unless your other terms keep it here."
_SEALING = {
    uploads.SEALED: "signed, with secure aggregation",
    uploads.SIGNED: "signed, without secure aggregation",
    uploads.PLAIN: "without secure aggregation",
    None: "secure aggregation not recorded",
}


def describe(entry: Entry) -> str:
    """What an entry says, without its time, training and round."""
    write = _SENTENCES.get(entry["event"])
    return f"The agent recorded: {_quote(entry['event'])}." if write is None else write(entry)


def describe_author(entry: Entry) -> str:
    """Who has made the entry's decision, or nothing if it is not about one."""
    is_decision = entry["event"] in decisions.EVENTS | ledger_changes.COMMANDS
    return authors.describe(entry) if is_decision else ""


def describe_protection(update: Entry) -> str:
    noise = "with part of the noise" if update.get("noise") == "shared" else "with noise"
    sealing = _SEALING[uploads.find_protection(update)]
    return f"{noise if uploads.has_budget(update) else 'without noise'}, {sealing}"


def is_warning(entry: Entry) -> bool:
    """Whether the entry lifts a protection, or shows that the log was changed."""
    accepts_old_noise = entry["event"] == ledger_changes.OLD_NOISE and _accepts(entry)
    events = ledger_changes.EXEMPTED, ledger_changes.OTHER_PEOPLE, log.MISMATCH, decisions.RESTORED
    return accepts_old_noise or entry["event"] in events


def _describe_result(entry: Entry) -> str:
    size = format_bytes(read_count(entry, "bytes"))
    match uploads.classify(entry):
        case Kind.UPDATE:
            sent = f"Released a model update for sending ({size}): {describe_protection(entry)}."
            return f"{sent} {_describe_samples(entry)}{_describe_scores(entry)}"
        case Kind.OPENING:
            summed = pluralize(read_count(entry, "samples"), "masked update")
            return (
                f"Released your part of the key that opens the sum of {summed} ({size}). It is not "
                "computed from your records."
            )
        case Kind.INITIAL_MODEL:
            return f"Released the untrained first model ({size})."
        case Kind.SCORES:
            what = f"Released the outcome of the task to {_name_work(entry)} ({size})."
            return f"{what} {_describe_samples(entry)}{_describe_scores(entry)}"
        case Kind.CONFIRMATION:
            return f"Released only a confirmation that the task to {_name_work(entry)} has ended."


def _describe_samples(entry: Entry) -> str:
    samples, is_update = read_count(entry, "samples"), entry.get("role") == "Train"
    if not is_update and samples == 1:
        return "The script gave no count of examples."  # 1 is the default
    if not (is_update and uploads.has_budget(entry)):
        return f"The script counted {samples:,} examples or tokens, and that number was sent too."
    spent = f"The program reports epsilon {_quote_spent(entry.get('epsilon'))} so far."
    if entry.get("noise") == "shared":
        return f"It has no count of people. {spent}"
    return f"It states a count of your people ({samples:,}). {spent}"


def _describe_scores(entry: Entry) -> str:
    text = ""
    for name, label in (("metrics", "Scores"), ("before", "Scores before adapting")):
        if isinstance(scores := entry.get(name), dict) and scores:
            pairs = [f"{_quote(metric)} {_format_number(one)}" for metric, one in scores.items()]
            text += f" {label}: {join_first(pairs, _METRICS_LIMIT)}."
    return text + (" The counts behind the scores were also sent." if "counts" in entry else "")


def _describe_files(entry: Entry) -> str:
    if "error" in entry:
        return "The task's list of the files that it trained on could not be read."
    count, size = read_count(entry, "fileCount"), format_bytes(read_count(entry, "fileBytes"))
    used = f"Trained on {pluralize(count, 'file')} ({size})"
    if "imagesDigest" in entry:
        used += " and the images that the records name"
    if "listedIn" in entry:
        return f"{used}, unchanged since entry {read_count(entry, 'listedIn')}."
    return f"{used}."


def _describe_consent(entry: Entry) -> str:
    allow = entry["allow"] if isinstance(entry.get("allow"), dict) else {}
    until = f" until {_quote(str(allow['until'])[:10])}" if "until" in allow else ""
    budget = allow.get("budget")
    terms = "without requiring noise"
    if isinstance(budget, dict):
        terms = f"with at most epsilon {_quote_limit(budget.get('epsilon'))} for each person"
    loss = _LIVE_LOSS if entry.get("liveLoss") is True else ""
    if entry["event"] == decisions.GIVEN:
        allowed = f"You allowed the training{until}, {terms}.{loss}"
        return allowed + _describe_replaced(entry) + _describe_shown(entry)
    changed = entry["changed"] if isinstance(entry.get("changed"), list) else []
    names = join_first([_quote(str(name).rpartition(".")[2]) for name in changed], 8)
    now = f"It now allows the training{until}, {terms}.{loss}"
    return f"You changed your consent ({names}). {now}{_describe_shown(entry)}"


def _describe_shown(entry: Entry) -> str:
    shown = entry["shown"] if isinstance(entry.get("shown"), dict) else {}
    names = (name for name in ("purpose", "contact") if shown.get(name))
    return "".join(f" The stated {name} was “{_quote(shown[name])}”." for name in names)


def _describe_roster(entry: Entry) -> str:
    members = entry["members"] if isinstance(entry.get("members"), list) else []
    names = f", with {join_first([_quote(name) for name in members], 12)}" if members else ""
    return f"You accepted the list of members (roster) {_quote(entry.get('fingerprint'))}{names}."


def _describe_replaced(entry: Entry) -> str:
    return " That ends your consent to an earlier one of this name." * ("replaces" in entry)


def _describe_discard(entry: Entry) -> str:
    if entry.get("reason") == decisions.FILES_CHANGED:
        return "Discarded the round's unsent work, because the data files had changed."
    if entry.get("reason") == decisions.FILES_KEEP_CHANGING:
        return (
            "Discarded the round's unsent work again and stopped, because the data files keep "
            "changing. To continue, choose a snapshot of them as the data folder."
        )
    return (
        "Discarded all work that had not been sent when your consent ended or its data "
        "changed. None of it will be resumed or sent."
    )


def _describe_withdrawal(entry: Entry) -> str:
    if entry.get("reason") == "refused":
        return "You withdrew your consent."
    return f"Your consent ended, because {_quote(entry.get('reason'))}."


def _describe_trial(entry: Entry) -> str:
    outcome = entry.get("outcome")
    if outcome == "Started":
        filler = format_bytes(read_count(entry, "maxFillerBytes"))
        return f"A trial on your data started, and sent up to {filler} of filler to test the line."
    end = "passed" if outcome == "Passed" else "failed" if outcome == "Failed" else "was stopped"
    told = "was told only that" if entry.get("shared") else "was not told the outcome"
    return f"The trial {end}. The coordinator {told}."


def _describe_limit(entry: Entry) -> str:
    who = "The agent took over an earlier" if "source" in entry else "You set a"
    return f"{who} privacy limit of epsilon {_quote_limit(entry.get('epsilon'))}{_in(entry)}."


def _describe_move(entry: Entry) -> str:
    exempt = entry["exemptions"] if isinstance(entry.get("exemptions"), list) else []
    more = f" and {pluralize(len(exempt), 'exemption')}" if exempt else ""
    limit = f"the limit of epsilon {_quote_limit(entry.get('epsilon'))}{more}"
    return f"After an upgrade, the agent kept {limit}{_in(entry)}."


def _describe_failure(entry: Entry) -> str:
    return f"Your site failed to {_name_work(entry)}. The coordinator was not told."


def _describe_withheld(entry: Entry) -> str:
    reason = str(entry.get("reason"))
    why = f" ({reason})" if _REASON.fullmatch(reason) else ""
    return f"Your site's privacy rules kept a result from leaving{why}."


def _describe_readiness(entry: Entry) -> str:
    found = "is ready"
    if entry.get("ready") is not True:
        found = f"is not ready ({_quote(entry.get('reason'))})"
    return f"Found that your site {found}. The coordinator hears only yes or no."


def _name_work(entry: Entry) -> str:
    if entry.get("probe") is True:
        return "run the first task up to its first step, to see whether your site is ready"
    role = str(entry.get("role"))
    return _WORK.get(role.lower()) or f"run {_quote(role)}"


def _in(entry: Entry) -> str:
    name = entry.get("ledger", "default")
    return "" if name == "default" else f" for the group {_quote(name)}"


def _accepts(entry: Entry) -> bool:
    return entry.get("choice") == "accept"


def _quote_spent(value: object) -> str:
    return format_epsilon(value) if isinstance(value, float) and 0 <= value < 1e9 else _quote(value)


def _quote_limit(value: object) -> str:
    return f"{value:.15g}" if isinstance(value, float) else _quote(value)


def _format_number(value: object) -> str:
    return f"{value:.4g}" if isinstance(value, float) else _quote(value)


def _quote(value: object) -> str:
    return truncate(escape.line(str(value)), _VALUE_LIMIT)


_SENTENCES: Mapping[str, Callable[[Entry], str]] = {
    uploads.EVENT: _describe_result,
    "task": lambda entry: f"Began to {_name_work(entry)}.",
    trained_files.EVENT: _describe_files,
    "withheld": _describe_withheld,
    "trial": _describe_trial,
    "readiness": _describe_readiness,
    "evaluation failed": _describe_failure,
    "local training failed": _describe_failure,
    "model received": lambda entry: (
        f"Received the final model ({format_bytes(read_count(entry, 'bytes'))})."
    ),
    decisions.JOINED: lambda entry: (
        f"Your site is a member at {_quote(entry.get('gateway'))}, as {_quote(entry.get('site'))}."
    ),
    decisions.ROSTER: _describe_roster,
    decisions.RESTORED: lambda _: (
        "The gateway had heard of something that this log lacks, as after a restore from a backup. "
        "All work waits until you answer again."
    ),
    decisions.DISCARDED: _describe_discard,
    decisions.GIVEN: _describe_consent,
    decisions.CHANGED: _describe_consent,
    decisions.WITHDRAWN: _describe_withdrawal,
    decisions.REFUSED: lambda entry: f"You refused the training.{_describe_replaced(entry)}",
    ledger_changes.LIMIT_SET: _describe_limit,
    ledger_changes.MOVED: _describe_move,
    ledger_changes.EXEMPTED: lambda entry: (
        f"You exempted the training {_quote(entry.get('uid'))} from your privacy "
        f"limit{_in(entry)}, so it may send updates without noise."
    ),
    ledger_changes.RECOVERED: lambda entry: (
        f"You added the missing rounds of the training {_quote(entry.get('uid'))}{_in(entry)}."
    ),
    ledger_changes.CHARGED: lambda entry: (
        f"You counted the whole budget of the training {_quote(entry.get('uid'))}{_in(entry)}, "
        "because its entries were lost."
    ),
    ledger_changes.OTHER_PEOPLE: lambda entry: (
        f"You declared that the training {_quote(entry.get('uid'))} was about other people, so "
        f"its missing entries do not count toward your privacy limit{_in(entry)}."
    ),
    ledger_changes.OLD_NOISE: lambda entry: (
        f"You chose to {'send' if _accepts(entry) else 'hold back'} updates with the predictable "
        f"noise of older versions{_in(entry)}."
    ),
    log.TORN_LINE: lambda _: "A crash left an incomplete line here. Nothing was done on its basis.",
    log.MISMATCH: lambda _: "The agent found that this log had been changed or replaced.",
}
