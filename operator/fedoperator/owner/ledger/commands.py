"""Changes a site's privacy ledger for the page, by running `fedtrain privacy` where it is."""

import math
import re
import subprocess
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path

from fedoperator.api.base import NAME_PATTERN
from fedoperator.client.volumes import pod_exec
from fedoperator.common.errors import UsageError
from fedoperator.owner import claim_reader
from fedoperator.owner.answer import Store
from fedoperator.owner.form.request_form import FieldError
from fedoperator.sites.records.audit import log
from fedoperator.sites.records.consent.folder import ConsentFolder
from fedoperator.sites.records.ledger import logged_spending
from fedoperator.sites.records.ledger.location import Location

_COMMAND = ("-P", "-m", "fedoperator.cli", "privacy")
_ROOT_IN_POD = Path("/site")


def set_limit(consents: Store, typed: Mapping[str, str]) -> str:
    """Set the limit in a form with the fields of `forms.list_limit_fields`. Raises UsageError."""
    least = _parse_number(typed.get("limit-needed", ""))
    epsilon = _parse_number(typed.get("limit", ""))
    if least and epsilon < least:
        raise FieldError("limit", f"this training needs a limit of {least:g} or more")
    if not epsilon:
        raise FieldError("limit", "the limit must be a number above 0, such as 3")
    delta = _parse_number(typed.get("limit-delta", ""))
    run(consents, typed.get("limit-ledger", ""), "limit", str(epsilon), f"--delta={delta}")
    return f"your privacy limit is epsilon {epsilon:.15g}"


def check_shown_limit(entries: Iterable[log.Entry], typed: Mapping[str, str]) -> None:
    """Raise FieldError if a request's form would raise a limit that it did not know of."""
    limit = logged_spending.find_chosen_limit(entries, typed.get("limit-ledger", ""))
    shown = _parse_number(typed.get("limit-shown", "")) or math.inf
    if limit is not None and limit.epsilon < min(shown, _parse_number(typed.get("limit", ""))):
        change = f"your limit was set to {limit.epsilon:.15g} since this page read it"
        raise FieldError("limit", f"{change}; answer again when the page shows that")


def run(consents: Store, name: str, *words: str) -> None:
    """Run `fedtrain privacy WORDS` for the ledger `name`. Raises UsageError."""
    if not re.fullmatch(NAME_PATTERN, name):
        raise UsageError(f"{name[:90]!r} is not the name of a ledger")
    root = consents.folder.parent if isinstance(consents, ConsentFolder) else _ROOT_IN_POD
    command = [*_COMMAND, *words, f"--folder={Location(root, name).old_folder}"]
    if isinstance(consents, ConsentFolder):
        ran = subprocess.run([sys.executable, *command], capture_output=True, text=True)
        if ran.returncode:
            raise UsageError(ran.stderr.strip().rpartition("\n")[2])
        return
    server = consents.server.fork()
    if not (agents := claim_reader.list_agents(server)):
        raise UsageError(f"the agent keeps the ledger; start it in namespace {server.namespace}")
    pod = agents[0]["metadata"]["name"]
    with pod_exec.execute(server, pod, "agent", ["python", *command]) as stream:
        stream.finish()


def _parse_number(text: str) -> float:
    """A positive number, or else 0."""
    try:
        number = float(text)
    except ValueError:
        return 0.0
    return number if 0 < number < math.inf else 0.0
