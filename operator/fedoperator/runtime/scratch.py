"""The scratch folders of `fedtrain run`, which stand for the participants' scratch claims.

A participant's scratch is `scratch/<participant>` in --out. If --claim names a folder for its
claim, that path is a link to the folder. So several runs can share a privacy ledger, and a run that
is continued without the option keeps its ledger and a key holder's record of opened sums.
"""

from collections.abc import Iterator, Mapping
from pathlib import Path

from fedoperator.api.participant import Scratch
from fedoperator.api.training import TrainingSpec
from fedoperator.runtime.run_directory import RunDir
from fedtrain.common import file_status
from fedtrain.privacy import ledger

Claims = Mapping[str, Path]


def create(folder: RunDir, participant: str, claim: Scratch | None, claims: Claims) -> Path:
    """Make a participant's scratch folder or its link, unless it exists."""
    path, target = folder.scratch(participant), _target(claim, claims)
    if target is not None and path.resolve() != target:
        link(path, target)  # `find_problems` has checked that it is unused
    path.mkdir(parents=True, exist_ok=True)
    return path


def link(path: Path, target: Path) -> None:
    """Replace an unused scratch by a link to the folder of a claim."""
    path.parent.mkdir(parents=True, exist_ok=True)
    if file_status.exists(path):
        path.rmdir()
    path.symlink_to(target)


def locate(folder: RunDir, participant: str, claim: Scratch | None, claims: Claims) -> Path:
    """Where a participant's scratch is, or will be."""
    return _target(claim, claims) or folder.scratch(participant)


def find_trusted_root(folder: RunDir, file: Path) -> Path:
    """The folder below which no link may be followed to a trainer's `file`. Only `fedtrain run`
    links a participant's scratch to a claim, so at a site such a link is not trusted either."""
    scratches = folder.root / "scratch"
    if not file_status.exists(folder.root / "training.yaml"):
        return scratches
    return folder.scratch(file.relative_to(scratches).parts[0])


def find_problems(folder: RunDir, spec: TrainingSpec, claims: Claims) -> Iterator[str]:
    """Why a run would lose a scratch or overlook a privacy limit."""
    for party in spec.parties:
        path, target = folder.scratch(party.name), _target(party.scratch, claims)
        if file_status.is_symlink(path) and not file_status.exists(path):
            yield (
                f"{path} links to {path.readlink()}, which no longer exists; restore that directory"
            )
        elif target is not None and path.resolve() != target and is_used(path):
            yield (
                f"--claim: {party.name} already has a scratch directory at {path.resolve()}; "
                f"omit the flag, or move the files to {target} and remove {path}"
            )
    common = folder.root / "scratch" / ledger.FOLDER
    if file_status.exists(common / ledger.LIMIT_FILE):
        yield (
            f"{common} has a privacy limit, but each participant of a run has a ledger of its own; "
            f"remove the folder, and set the limit in {folder.scratch('PARTICIPANT')}"
        )


def find_warnings(folder: RunDir, spec: TrainingSpec, claims: Claims) -> Iterator[str]:
    """Say which privacy ledgers start at zero, and which limits no participant reads."""
    paths = {p.name: locate(folder, p.name, p.scratch, claims) for p in spec.parties}
    new = [
        participant.name
        for participant in spec.participants
        if not file_status.exists(paths[participant.name] / ledger.FOLDER / ledger.LEDGER_FILE)
    ]
    if spec.budget is not None and new:
        yield (
            f"new privacy ledger for {', '.join(new)}: to count earlier trainings with the same "
            "people, set spec.model.from, or pass their scratch folder with --claim CLAIM=FOLDER"
        )
    for limit in sorted(folder.root.glob(f"scratch/*/{ledger.FOLDER}/{ledger.LIMIT_FILE}")):
        if (unread := limit.parent.parent).name not in paths:
            yield f"the privacy limit in {unread} has no effect: no such participant trains here"


def _target(claim: Scratch | None, claims: Claims) -> Path | None:
    target = None if claim is None else claims.get(claim.claim_name)
    return None if target is None else target.resolve()


def is_used(path: Path) -> bool:
    return file_status.is_symlink(path) or (file_status.exists(path) and any(path.iterdir()))
