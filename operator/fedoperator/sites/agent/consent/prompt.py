"""Prompts the data owner for consent on a terminal, and turns the response into a spec."""

import json
import select
import sys
import termios
from collections.abc import Callable
from datetime import datetime, timedelta

from fedoperator.api.consent import DEFAULT_LEDGER, ConsentSpec, Permissions
from fedoperator.common import escape
from fedoperator.common.errors import UsageError
from fedoperator.common.formatting import format_bytes
from fedoperator.sites.consent_check import Consent

DEFAULT_VALIDITY = timedelta(days=365)
"""How long a consent lasts unless the owner chooses otherwise."""

_PROMPT = "Allow? [y/N] "
_POLL_INTERVAL = 0.2  # seconds between checks for an answer given elsewhere

_ALONE_NOTE = "Alone: the site may repeat all rounds on its own data and send the metrics."

_RESIDENT_NOTE = (
    "If the training asks for it, the script keeps running for up to {} after each task\n"
    "(--resident), with your data loaded and its GPUs in use. Restart the agent to reload data."
)

_IF_ABSENT = {
    "tensors": "all tensors of the model may leave the site",
    "budget": "no privacy budget protects the patients",
    "roster": "the updates are neither signed nor sealed",
    "until": "never expires",
}
"""What it means for the data owner if a request leaves out one of these fields."""


class AnsweredElsewhere(Exception):
    """The consent changed while the question was open."""


def ask(
    consent: Consent, spec: ConsentSpec, site: str, has_changed: Callable[[], bool] | None = None
) -> bool:
    """Ask whether `spec` may replace the consent's spec. Raises EOFError if the terminal is closed,
    and AnsweredElsewhere if `has_changed` returns True first."""
    try:
        _discard_input()
        print("\n".join(format_request(consent, spec, site)), flush=True)
        return _read_answer(has_changed).strip().lower() in ("y", "yes")
    except (OSError, termios.error) as error:
        raise EOFError("the terminal does not answer") from error


def _read_answer(has_changed: Callable[[], bool] | None) -> str:
    if has_changed is None or not sys.stdin.isatty():
        return input(_PROMPT)
    print(_PROMPT, end="", flush=True)
    while not select.select([sys.stdin], [], [], _POLL_INTERVAL)[0]:
        if has_changed():
            print(flush=True)
            raise AnsweredElsewhere
    return input()


def _discard_input() -> None:
    """Drop the keys that were pressed before the question, so that they cannot answer it. An answer
    from a pipe or a file stays, because whoever redirects the input means it."""
    if sys.stdin.isatty():
        termios.tcflush(sys.stdin, termios.TCIFLUSH)


def format_request(consent: Consent, spec: ConsentSpec, site: str) -> list[str]:
    """Format the prompt without control characters. Each field is one line of JSON, so that the
    coordinator's text cannot pass for another field."""
    lines = [f"The coordinator asks {site} to consent to {consent.name}:", ""]
    assert spec.allow is not None
    values = spec.allow.to_dict()
    names = [field.alias or name for name, field in Permissions.model_fields.items()]
    width = max(map(len, names))
    for name in names:
        if name == "base" and name not in values:
            continue
        text = json.dumps(values[name], ensure_ascii=False) if name in values else _IF_ABSENT[name]
        lines.append(f"  {name:{width}}  {text}")
    if "Alone" in spec.allow.roles:
        lines += ["", _ALONE_NOTE]
    if spec.allow.base is not None and not (spec.give.base or spec.give.base_folder):
        size = format_bytes(spec.allow.base.size)
        lines += ["", f"The site will download the base model ({size}) once and keep it."]
    if spec.allow.roster is not None:
        lines += ["", "Updates are signed. They are sealed only if this roster names key holders."]
    if consent.status.resident is not None:
        lines += ["", *_RESIDENT_NOTE.format(consent.status.resident).splitlines()]
    if consent.status.ledgers:
        ledger = spec.give.ledger or DEFAULT_LEDGER
        spent = consent.status.ledgers.get(ledger, "It does not exist until it has a limit.")
        lines += ["", f'This training counts toward the privacy ledger "{ledger}".', spent]
    if consent.spec.allow is not None and not consent.status.refusals:
        lines += ["", "The current consent covers this request."]
    elif consent.spec.allow is not None:
        lines += ["", "Under the current consent, the task is blocked by:"]
        lines += [f"  {message}" for message in consent.status.refusals]
    return [escape.line(line) for line in [*lines, ""]]


def allow_spec(consent: Consent, until: datetime) -> ConsentSpec:
    """A spec that allows exactly the last request, and keeps the site's own fields like `give`."""
    allow = _last_request(consent).model_copy(update={"until": until.replace(microsecond=0)})
    return consent.spec.model_copy(update={"allow": allow, "refuse": None})


def refuse_spec(consent: Consent) -> ConsentSpec:
    """A spec that refuses the whole training of the last request."""
    refuse = _last_request(consent).training
    return consent.spec.model_copy(update={"allow": None, "refuse": refuse})


def decline_spec(consent: Consent) -> ConsentSpec:
    """The spec after a "no", which refuses the training unless an earlier request is allowed."""
    allow = consent.spec.allow
    stays = allow is not None and allow.training == _last_request(consent).training
    return consent.spec if stays else refuse_spec(consent)


def _last_request(consent: Consent) -> Permissions:
    if consent.status.asked is None:
        raise UsageError(f"{consent.name} has no request yet; wait until the coordinator asks")
    return consent.status.asked
