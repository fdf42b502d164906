"""Refuses to score a continued training on records that its earlier project has trained on.

`fedtrain init --from` rules that out, but a user may also add spec.model.from to a new project.
"""

from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path

from fedoperator.api.training import Training
from fedoperator.common.errors import UsageError
from fedoperator.common.formatting import pluralize
from fedoperator.local import project_folders
from fedoperator.rounds.model.continuation import FIELD
from fedoperator.runtime.run_directory import RunDir
from fedtrain.common import file_status
from fedtrain.contract.splitting import TEST_FILE, TRAIN_FILE


def check(training: Training, claims: Mapping[str, Path]) -> None:
    """Raises UsageError. It knows only of an earlier --out folder that is in its project."""
    pinned = training.status.earlier
    if pinned is None or pinned.folder is None:
        return
    run = RunDir(Path(pinned.folder))
    earlier = run.read_training()
    assert earlier is not None, "it has just been pinned"
    folders = project_folders.find_claims(earlier.spec, run.root.parent).values()
    # A test file of the user's own may have repeated a training record from the start.
    tests = set(_read_lines(claims.values(), TEST_FILE)) - set(_read_lines(folders, TEST_FILE))
    if learned := tests.intersection(_read_lines(folders, TRAIN_FILE)):
        raise UsageError(
            f"{FIELD}: {pinned.name} was trained on {pluralize(len(learned), 'test record')} of "
            "this project, so the scores would be too high; write the project with `fedtrain init "
            f"FILE --from {run.root.parent}`"
        )


def _read_lines(folders: Iterable[Path], name: str) -> Iterator[bytes]:
    for path in (folder / name for folder in folders):
        if file_status.is_file(path):
            with path.open("rb") as file:
                yield from file
