"""Prompts the data owner for consent on a terminal, and turns the response into a spec."""

import os
import select
import sys
import termios
import textwrap
from collections.abc import Callable
from datetime import datetime

from fedoperator.api.consent import ConsentSpec
from fedoperator.common import escape
from fedoperator.common.errors import UsageError
from fedoperator.sites.records.consent import (
    blockers,
    earlier,
    layout,
    person,
    request_text,
    roster_check,
    shown_request,
)
from fedoperator.sites.records.consent.comparison import (
    WARNING,
    Comparison,
    format_changes,
    list_reminders,
)
from fedoperator.sites.records.consent.coverage import Consent
from fedoperator.sites.records.consent.specs import with_data_folder
from fedtrain.contract import DATA_ENV

_PROMPT = "Allow? [y/N] "
_SEPARATE = "separate"
_POLL_INTERVAL = 0.2  # seconds between checks for an answer given elsewhere
_LONG_REQUEST = 45  # lines, beyond which the top of a request has probably left the screen

_ALONE_NOTE = "Alone: the site may repeat all rounds on its own data and send the metrics."

_PRIVATE_NOTE = (
    "To train alone or personalize, the site trains models of its own without noise. These\n"
    "models and their results stay at the site; the coordinator learns only that the task ended."
)

_RESIDENT_NOTE = (
    "If the training asks for it, the script keeps running for up to {} after each task,\n"
    "with your data loaded and its GPUs in use. Restart the agent to reload data."
)


class AnsweredElsewhere(Exception):
    """The consent changed while the question was open."""


def propose_spec(consent: Consent, last: Consent | None, until: datetime) -> ConsentSpec:
    """The spec to ask about. Only a person at a terminal is offered the data of a consent with
    another name, because nobody reads the question that a pipe answers."""
    return earlier.propose_spec(consent, last if sys.stdin.isatty() else None, until)


def ask(
    consent: Consent,
    spec: ConsentSpec,
    site: str,
    has_changed: Callable[[], bool] | None = None,
    *,
    flags: str = "",
    on_cluster: bool = False,
    list_other_limits: Callable[[ConsentSpec], list[str]] = lambda _: [],
    asks_person: bool = True,
    comparison: Comparison | None = None,
    notice: str = "",
) -> ConsentSpec | None:
    """Ask whether `spec` may replace the consent's spec. Returns it, with the data folder and the
    person if the answers name them, or None for a "no".

    Args:
        flags: The options that select this site in a command, such as `--out runs/site`.
        list_other_limits: Describes the limits of other sites that an answer would escape.
        asks_person: Whether a terminal's user is also asked who counts as one person. A piped
            answer accepts what the request shows.
        notice: A paragraph to show right above the question.

    Raises:
        EOFError: The terminal is closed.
        AnsweredElsewhere: `has_changed` has returned True before the answer came.
    """
    lines = format_request(
        consent, spec, site, flags=flags, on_cluster=on_cluster, comparison=comparison
    )
    if notice:
        lines += [*textwrap.wrap(notice, 100), ""]

    def parse_consent(answer: str) -> ConsentSpec | None:
        return _parse_answer(answer, consent, spec, on_cluster)

    agreed = _ask_until_valid(lines, _PROMPT, parse_consent, has_changed)
    escaped = list_other_limits(agreed) if agreed else []
    if escaped and not _confirm_separate(escaped, has_changed):
        return None
    if not (agreed and asks_person and person.needs_answer(agreed) and sys.stdin.isatty()):
        return agreed

    def parse_person(answer: str) -> ConsentSpec:
        return person.with_answer(consent, agreed, person.parse_answer(answer, agreed.give.person))

    lines = person.format_question(agreed)
    return _ask_until_valid(lines, person.PROMPT, parse_person, has_changed)


def _confirm_separate(escaped: list[str], has_changed: Callable[[], bool] | None) -> bool:
    """A second "y" is not enough, because `yes` or a habit would give it."""
    lines = ["", *layout.format_rows((WARNING, text) for text in escaped), ""]
    question = f"To allow it all the same, type `{_SEPARATE}`; anything else refuses it: "
    return _ask_until_valid(
        lines, question, lambda answer: answer.strip() == _SEPARATE, has_changed
    )


def confirm(lines: list[str], question: str) -> bool:
    """Print the lines, and ask a question that takes yes or no. Raises EOFError."""
    lines = [escape.line(line) for line in lines]
    return _ask_until_valid(lines, question, lambda one: one.strip().lower() in ("y", "yes"), None)


def _ask_until_valid[T](
    lines: list[str],
    question: str,
    parse: Callable[[str], T],
    has_changed: Callable[[], bool] | None,
) -> T:
    try:
        # Drop the keys that were pressed before the question, so that they cannot answer it. An
        # answer from a pipe or a file stays, because whoever redirects the input means it.
        if sys.stdin.isatty():
            termios.tcflush(sys.stdin, termios.TCIFLUSH)
        print("\n".join(lines), flush=True)
        while True:
            try:
                return parse(_read_answer(question, has_changed))
            except UsageError as error:
                print(escape.line(str(error)), flush=True)
    except (OSError, termios.error) as error:
        raise EOFError("the terminal does not answer") from error


def _parse_answer(
    answer: str, consent: Consent, spec: ConsentSpec, on_cluster: bool
) -> ConsentSpec | None:
    """Raises UsageError for a mistake about the data, which must not refuse the training."""
    word, _, folder = answer.strip().partition(" ")
    agrees, folder = word.lower() in ("y", "yes"), folder.strip()
    if agrees and not folder:
        return spec
    if not agrees and "/" not in word:
        return None
    if on_cluster:
        raise UsageError("answer y or n; to name a claim, run the command again with --data")
    if not agrees:
        raise UsageError(f"to allow the training with this folder, answer: y {answer.strip()}")
    if folder[0] == folder[-1] and folder[0] in "'\"":  # as when it is dragged into the terminal
        folder = folder[1:-1]
    chosen = with_data_folder(consent, spec, os.path.expanduser(folder))
    print(escape.line(f"the data folder is {chosen.give.env[DATA_ENV]}"), flush=True)
    return chosen


def _read_answer(question: str, has_changed: Callable[[], bool] | None) -> str:
    if has_changed is None or not sys.stdin.isatty():
        return input(question)
    print(question, end="", flush=True)
    while not select.select([sys.stdin], [], [], _POLL_INTERVAL)[0]:
        if has_changed():
            print(flush=True)
            raise AnsweredElsewhere
    return input()


def format_request(
    consent: Consent,
    spec: ConsentSpec,
    site: str,
    *,
    flags: str = "",
    on_cluster: bool = False,
    comparison: Comparison | None = None,
) -> list[str]:
    """The lines of the question, without control characters."""
    assert spec.allow is not None
    lines = [f"The coordinator asks {site} to consent to {consent.name}:", ""]
    lines += request_text.describe_request(consent, spec, on_cluster=on_cluster)
    if "Alone" in spec.allow.roles:
        lines += ["", *(_ALONE_NOTE if spec.allow.budget is None else _PRIVATE_NOTE).splitlines()]
    if consent.status.resident is not None:
        lines += ["", *_RESIDENT_NOTE.format(consent.status.resident).splitlines()]
    comparison, old = comparison or Comparison(), consent.spec.allow
    is_renewal = old is not None and old.training == spec.allow.training
    blocked_by = blockers.list_lines(blockers.read(consent.status))
    if is_renewal and not blocked_by:
        lines += ["", "The current consent covers this request."]
    elif is_renewal:
        # Blockers quote the coordinator too, so they go above the facts that must stay in sight.
        lines[1:1] = ["", *layout.format_rows(("Blocked by", one) for one in blocked_by)]
        lines += ["", "The current consent does not let the task start; see 'Blocked by' above."]
    if comparison.changes is not None and (comparison.changes.items or not is_renewal):
        lines[1:1] = ["", *format_changes(comparison.changes)]
    reminders = list(list_reminders(comparison))
    if mismatch := roster_check.describe_mismatch(consent):
        reminders.append((WARNING, mismatch))
    reminders += ((WARNING, text) for text in shown_request.list_warnings(consent))
    if reminders:
        lines += ["", *layout.format_rows(reminders)]
    command = f"fedtrain site check {consent.name} {flags}".rstrip()
    lines += ["", f"To try it on your data first, run `{command}`."]
    if not on_cluster:
        lines.append("To allow it and choose the data folder, answer `y FOLDER`.")
    if len(lines) > _LONG_REQUEST:
        lines.append(f"This request has {len(lines)} lines; scroll up to read all of them.")
    if (context := consent.status.context) is not None:
        lines = [context.hide_claim(line, spec.allow.roster) for line in lines]
    return [escape.line(line) for line in [*lines, ""]]
