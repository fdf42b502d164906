"""The file that stands in for `status.activity` of the consents at a site without Kubernetes.

The consents' own files are left alone, because the owner may have one open in an editor.
"""

from collections.abc import Mapping

import pydantic

from fedoperator.api.consent_status import SiteActivity
from fedoperator.runtime.run_directory import RunDir
from fedtrain.common.atomic import replace_file

FILE = "activity.json"
WHOLE_SITE = ""
"""Stands in for a consent's name, for what holds even before the first request."""

_BY_CONSENT = pydantic.TypeAdapter(dict[str, SiteActivity])


def write(folder: RunDir, activities: Mapping[str, SiteActivity]) -> None:
    """Replace the file, or delete it if nothing runs. Raises OSError."""
    if activities:
        text = _BY_CONSENT.dump_json(dict(activities), by_alias=True, exclude_none=True).decode()
        replace_file(folder.root / FILE, text, mode=0o600)
    else:
        (folder.root / FILE).unlink(missing_ok=True)


def read(folder: RunDir) -> dict[str, SiteActivity]:
    """The activities by the names of their consents, if the agent is running."""
    try:
        found = _BY_CONSENT.validate_json((folder.root / FILE).read_bytes())
    except OSError, ValueError:  # nothing runs, or another version has written the file
        return {}
    return found if folder.is_locked else {}
