"""`fedtrain run` prints a recipe's warnings about the data once, and nothing else of its log."""

from pathlib import Path

from fedoperator.api.recipe import Recipe
from fedoperator.local.data_warnings import DataWarnings
from fedoperator.runtime.run_directory import RunDir
from fedtrain.contract import DATA_LOG, training_folder
from tests.support.rounds.simulator import a_cluster

RECIPE = {"name": "TextClassification", "labels": ["a", "b"], "data": {"files": ["train.*"]}}


def test_each_warning_comes_once(tmp_path: Path) -> None:
    training, folder = a_cluster().training, RunDir(tmp_path)
    training = training.replace(spec=training.spec.replace(recipe=Recipe.model_validate(RECIPE)))
    file = folder.scratch("north") / training_folder(training.name, training.uid) / "north"
    file.mkdir(parents=True)
    with (file / DATA_LOG).open("a", buffering=1) as log:
        log.write("round 1: warning: of an earlier run\n")
        warnings = DataWarnings(folder, training)
        shown = []
        for number in (1, 2):
            for line in ("read 7 records", "warning: too odd", "Unknown labels: 'pos' (1)"):
                log.write(f"round {number}: {line}\n")
            shown += warnings.read_new(training)
    assert shown == ["warning: north: too odd", "warning: north: Unknown labels: 'pos' (1)"]
