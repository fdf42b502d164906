"""A page that keeps its reader sees every change of a run's rounds."""

from pathlib import Path

from fedoperator.client.training_reader import LocalSource
from fedoperator.runtime.run_directory import RunDir
from tests.support.reports import a_round, a_training, accepted


def test_only_rounds_that_have_changed_are_read_again(tmp_path: Path) -> None:
    folder, training = RunDir(tmp_path), a_training()
    folder.rounds.mkdir()
    source = LocalSource(folder, "out")
    written = [folder.write_round(a_round(n, accepted("north")), training) for n in (1, 2, 3)]
    before = source.list_rounds(training)
    assert before == written
    (folder.rounds / f"{written[0].name}.yaml").unlink()
    changed = folder.write_round(written[2].with_status(metrics={"loss": 1.0}), training)
    after = source.list_rounds(training)
    assert after == [written[1], changed]
    assert after[0] is before[1]
