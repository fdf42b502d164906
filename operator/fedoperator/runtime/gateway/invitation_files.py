"""The files through which `fedtrain run --listen` and its gateway talk about invitations.

The run writes the specs of the invited sites. The gateway writes what a cluster has in each site's
`status.proposal`, apart from the other statuses, because losing it would reopen an invitation.
"""

from collections.abc import Mapping
from pathlib import Path

from pydantic import TypeAdapter

from fedoperator.api.site import KeyProposal, SiteSpec
from fedoperator.common.errors import UsageError
from fedtrain.common.atomic import replace_file

INVITED_FILE, PROPOSALS_FILE = "invited-sites.json", "proposed-keys.json"
_SPECS, _PROPOSALS = TypeAdapter(dict[str, SiteSpec]), TypeAdapter(dict[str, KeyProposal])


def read_invited(out: Path) -> dict[str, SiteSpec]:
    return _read(out / INVITED_FILE, _SPECS)


def write_invited(out: Path, sites: Mapping[str, SiteSpec]) -> None:
    invited = {name: spec for name, spec in sites.items() if spec.invitation}
    if invited:
        replace_file(
            out / INVITED_FILE, _SPECS.dump_json(invited, by_alias=True).decode(), durable=True
        )
    else:
        (out / INVITED_FILE).unlink(missing_ok=True)


def read_proposals(out: Path) -> dict[str, KeyProposal]:
    return _read(out / PROPOSALS_FILE, _PROPOSALS)


def add_proposal(out: Path, site: str, proposal: KeyProposal) -> None:
    text = _PROPOSALS.dump_json(read_proposals(out) | {site: proposal}, by_alias=True).decode()
    replace_file(out / PROPOSALS_FILE, text, durable=True)


def _read[T](path: Path, kind: TypeAdapter[dict[str, T]]) -> dict[str, T]:
    """Raises UsageError."""
    try:
        return kind.validate_json(path.read_bytes())
    except FileNotFoundError:
        return {}
    except (OSError, ValueError) as error:
        raise UsageError(f"{path} cannot be read; delete it ({error})") from error
