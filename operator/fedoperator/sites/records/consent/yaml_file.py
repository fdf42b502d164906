"""Reads and writes the YAML file of a consent, which the data owner may edit at any time."""

import os
import shlex
from dataclasses import dataclass, replace
from pathlib import Path

from fedoperator.api.consent import ConsentSpec
from fedoperator.api.consent_status import ConsentStatus
from fedoperator.common import yaml_text
from fedoperator.common.errors import UnreadableError, UsageError
from fedoperator.common.files import open_regular
from fedoperator.common.yaml_text import dump_yaml
from fedoperator.sites.records.consent import data_terms, revisions
from fedoperator.sites.records.consent.coverage import Consent, parse_consent
from fedtrain.common import locks
from fedtrain.common.atomic import rename_over, replace_file, sync_folder

SIZE_LIMIT = 2**22
"""Size limit of a consent file in bytes. It repeats the offer, which has a few hundred KiB."""

_TRIES = 5

_HEADER = """\
# To answer the request, run:
#   fedtrain consent {name} --out {out}
# Or copy the fields of status.asked to spec.allow; the agent reads each change of this file.
"""

Version = tuple[int, int, int]


@dataclass(frozen=True, slots=True, kw_only=True)
class ConsentFile:
    """A consent file as last read. `consent` is empty if the file is missing or has `errors`, and
    `version` changes with every write, or is None if it is missing."""

    consent: Consent
    version: Version | None = None
    errors: tuple[str, ...] = ()

    @property
    def is_usable(self) -> bool:
        return self.version is not None and not self.errors


def load(path: Path, cached: ConsentFile | None = None) -> ConsentFile:
    """Read the file of a consent, or return `cached` if the file has not changed."""
    empty = Consent(name=path.stem)
    try:
        with open_regular(path) as file:
            stat = os.fstat(file.fileno())
            version = (stat.st_mtime_ns, stat.st_size, stat.st_ino)
            if cached is not None and cached.version == version:
                return cached
            data = file.read(SIZE_LIMIT + 1)
    except FileNotFoundError, NotADirectoryError:
        return ConsentFile(consent=empty)
    except (OSError, ValueError) as error:  # ValueError: the path has a NUL byte
        return ConsentFile(consent=empty, version=(0, 0, 0), errors=(f"{path.name}: {error}",))
    try:
        consent, errors = _parse(path, data)
    except UnreadableError as error:
        consent, errors = empty, (f"{path.name} {error}",)
    return ConsentFile(consent=consent, version=version, errors=errors)


def _parse(path: Path, data: bytes) -> tuple[Consent, tuple[str, ...]]:
    """Return the consent, and its errors with their line numbers. Raises UnreadableError."""
    if len(data) > SIZE_LIMIT:
        raise UnreadableError(f"has more than {SIZE_LIMIT} bytes; remove what is not needed")
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        raise UnreadableError("is not UTF-8 text; save it as UTF-8") from error
    documents = yaml_text.read(text)
    if len(documents) != 1 or not isinstance(documents[0], dict):
        raise UnreadableError("is not one FederatedConsent; delete it to get the request again")
    (document,) = documents
    consent, problems = parse_consent(path.stem, document)
    return consent, tuple(
        f"{path.name}, line {yaml_text.find_line(text, problem.field)}: {problem}"
        for problem in problems
    )


def update(
    path: Path, *, spec: ConsentSpec | None = None, status: ConsentStatus | None = None
) -> None:
    """Replace the spec or the status, keeping comments elsewhere, or create the file. Raises
    UsageError if the file is invalid, and OSError."""
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    # Lock the folder, because the agent and `fedtrain consent` change the same files.
    with locks.hold_lock(path.parent / ".lock"):
        for _ in range(_TRIES):
            if _try_update(path, spec, status):
                return
    raise UsageError(f"another program keeps changing {path.name}; try again")


def _try_update(path: Path, spec: ConsentSpec | None, status: ConsentStatus | None) -> bool:
    """Returns False if an editor or `rm`, which take no lock, has changed the file meanwhile."""
    found = load(path)
    if found.errors:
        raise UsageError("\n".join(found.errors))
    old = found.consent
    consent = replace(old, spec=spec or old.spec, status=status or old.status)
    document = consent.to_object()
    if found.version is None:
        out = shlex.quote(str(path.parent.parent))
        text = _HEADER.format(name=path.stem, out=out) + dump_yaml(document)
    else:
        field = "status" if spec is None else "spec"
        try:
            text = yaml_text.replace_field(path.read_text("utf-8-sig"), field, document[field])
        except FileNotFoundError:
            return False
    if data_terms.have_changed(old.spec, consent.spec):
        revisions.count_change(path)
    # A power cut must undo neither a refusal nor a count in status.sent.
    staged = path.with_name(f".{path.stem}.new")
    replace_file(staged, text, durable=True)
    if load(path, found).version != found.version:
        staged.unlink()
        return False
    rename_over(staged, path)
    sync_folder(path.parent)
    return True
