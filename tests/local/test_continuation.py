"""`fedtrain run` continues from the final model of the run that `spec.model.from` names."""

import json
import shutil
import subprocess
from pathlib import Path

import numpy as np
import pytest
import yaml

from fedoperator.api.training import Training
from fedoperator.common.errors import UsageError
from fedoperator.local import earlier_run
from fedoperator.rounds.model import continuation
from fedoperator.runtime.run_directory import RunDir
from fedtrain import contract
from fedtrain.aggregation.storage import earlier_model
from fedtrain.contract.spending import read_spending
from fedtrain.errors import DataError
from fedtrain.files import model_history
from tests.support.local.continuation import an_adapter, load_model, seal, train
from tests.support.sealing_commands import ended
from tests.support.tiers import for_release

pytestmark = pytest.mark.processes


@pytest.mark.release
def test_sealed_adapters_continue_with_one_new_field(tmp_path):
    sealing, options = seal(tmp_path)
    spec = an_adapter(tmp_path, "FrozenA") | sealing
    code, said = train(tmp_path, "first", spec, *options)
    assert code == 0, said
    final = load_model(tmp_path, "first", 1)
    code, said = train(tmp_path, "second", spec, *options, earlier="first")
    assert code == 0, said
    assert "continuing from the final model of first" in said
    np.testing.assert_equal(load_model(tmp_path, "second", 0), final)
    last = load_model(tmp_path, "second", 1)
    np.testing.assert_array_equal(last["q.lora_A.weight"], final["q.lora_A.weight"])
    np.testing.assert_allclose(last["q.lora_B.weight"], 0.02, atol=1e-4)

    first, second = (
        RunDir(tmp_path / f"runs/{n}-out").read_training() for n in ("first", "second")
    )
    model = first.status.global_model
    assert second.status.earlier.model == model
    assert second.status.global_model.base_model == model.base_model is not None
    shutil.rmtree(tmp_path / "runs/first-out")
    assert ended(tmp_path, "models", "verify", "runs/second-out", "--roster=roster.json")[0] == 0
    assert ended(tmp_path, "export", "runs/second-out", "exported")[0] == 0
    card = (tmp_path / "exported/README.md").read_text()
    assert f"| first | 1 | a, b, c | {model.digest} | none |" in card


@pytest.mark.release
@pytest.mark.parametrize("aggregation", ["Factors", pytest.param("Product", marks=for_release)])
def test_another_alpha_in_the_script_is_refused_unless_the_factors_include_it(
    tmp_path, aggregation
):
    spec = an_adapter(tmp_path, aggregation)
    assert train(tmp_path, "first", spec)[0] == 0
    spec["trainer"]["env"] = [{"name": "ALPHA", "value": "8"}]
    code, said = train(tmp_path, "second", spec, earlier="./runs/first-out")
    np.testing.assert_equal(load_model(tmp_path, "second", 0), load_model(tmp_path, "first", 1))
    is_refused = "lora_alpha is 8 in the script, but was 4" in said
    assert (code != 0, is_refused) == (aggregation == "Factors",) * 2, said


def pin(folder: Path, wanted: str, like: Path | None = None) -> Training:
    """A copy of the training in `like`, in folder/second, that continues from `wanted`."""
    earlier = RunDir(like or folder / "out").read_training()
    spec = earlier.spec.replace(model=earlier.spec.model.replace(earlier=wanted))
    training = Training(name="second", namespace="local", uid="22222222", generation=1, spec=spec)
    return earlier_run.pin(training, RunDir(folder / "second"))


def test_a_name_must_lead_to_exactly_one_folder(copied):
    (copied.folder / "manifests").mkdir()
    (copied.folder / "manifests" / "training.yaml").write_text("not: [a run")
    assert pin(copied.folder, "linear").status.earlier.folder == str(copied.out)
    with pytest.raises(UsageError, match=r"spec\.model\.from: no folder .* a training other"):
        pin(copied.folder, "other")
    with pytest.raises(UsageError, match=r"spec\.model\.from: .* contains no training"):
        pin(copied.folder, str(copied.folder))
    with pytest.raises(UsageError, match=r"spec\.model\.from: .* cannot be read") as unreadable:
        pin(copied.folder, str(copied.folder / "manifests"))
    assert "--out" not in str(unreadable.value)  # another --out would not help
    shutil.copytree(copied.out, again := copied.folder / "again")
    with pytest.raises(UsageError, match=r"spec\.model\.from: several folders"):
        pin(copied.folder, "linear")
    assert pin(copied.folder, str(again)).status.earlier.folder == str(again)


def test_a_name_may_be_that_of_the_folder_and_failed_attempts_do_not_count(copied):
    shutil.copytree(copied.out, failed := copied.folder / "attempt")
    (failed / "status.yaml").write_text(yaml.safe_dump(copied.status | {"phase": "Failed"}))
    for name in ("linear", "out"):
        assert pin(copied.folder, name).status.earlier.folder == str(copied.out)
    with pytest.raises(UsageError, match="has failed"):
        pin(copied.folder, "attempt")


def test_a_pinned_training_never_looks_for_the_earlier_one_again(copied):
    pinned = pin(copied.folder, "linear")
    shutil.rmtree(copied.out)
    assert earlier_run.pin(pinned, RunDir(copied.folder / "second")) == pinned


def test_an_unfinished_run_is_refused(copied):
    (copied.out / "status.yaml").write_text(yaml.safe_dump(copied.status | {"phase": "Training"}))
    with pytest.raises(UsageError, match="linear has no final model yet"):
        pin(copied.folder, "linear")


def test_a_deleted_model_is_refused_before_and_after_it_was_pinned(copied):
    task = continuation.build_task(pin(copied.folder, "linear"), 1)
    shutil.rmtree(copied.model.parent)
    with pytest.raises(UsageError, match="the final model of linear is gone"):
        pin(copied.folder, "linear")
    with pytest.raises(DataError) as raised:
        earlier_model.copy_model(task, copied.folder / "second")
    assert raised.value.reason == "EarlierModelMissing"


@pytest.mark.parametrize("damage", ["a value", "cut", "an older round", "the schema"])
def test_a_model_that_is_not_the_pinned_one_is_never_published(copied, damage):
    task = continuation.build_task(pin(copied.folder, "linear"), 1)
    folder, data = copied.model.parent, copied.model.read_bytes()
    if damage == "an older round":
        shutil.copytree(folder.parents[1] / "2" / "1", folder, dirs_exist_ok=True)
    elif damage == "the schema":
        (folder / contract.SCHEMA_FILE).unlink()
    else:
        copied.model.write_bytes(data[:-1] + (b"" if damage == "cut" else bytes([data[-1] ^ 1])))
    with pytest.raises(DataError) as raised:
        earlier_model.copy_model(task, copied.folder / "second")
    assert raised.value.reason == "EarlierModelDamaged"
    assert not (copied.folder / "second" / task.output).exists()


def test_the_copy_carries_the_earlier_guarantee_but_no_accepted_updates(copied):
    pinned = pin(copied.folder, "linear")
    earlier = pinned.status.earlier.replace(privacy="at most epsilon 3")
    task = continuation.build_task(pinned.replace(status=pinned.status.replace(earlier=earlier)), 1)
    results = [earlier_model.copy_model(task, copied.folder / "second").result for _ in range(2)]
    assert [result["digest"] for result in results] == [copied.digest] * 2
    folder = copied.folder / "second" / task.output
    first, _ = model_history.read_own_history(folder)[1]
    assert (first.name, first.round, first.privacy) == ("linear", 3, "at most epsilon 3")
    assert json.loads((folder / contract.MANIFEST_FILE).read_text())["last_accepted"] == {}


@pytest.mark.stored
@pytest.mark.promise
def test_a_rollback_copies_the_chosen_round_but_lists_the_spending_of_all(copied):
    pinned = pin(copied.folder, f"{copied.out}@1")
    stated = contract.describe_budget({"epsilon": 3, "delta": 1e-5})
    earlier = pinned.status.earlier.replace(privacy=stated)
    task = continuation.build_task(pinned.replace(status=pinned.status.replace(earlier=earlier)), 1)
    result = earlier_model.copy_model(task, copied.folder / "second").result
    assert result["digest"] == copied.records[1]["status"]["globalModel"]["digest"] != copied.digest
    schema = (copied.folder / "second" / task.output / contract.SCHEMA_FILE).read_text()
    (spent,) = read_spending(schema)
    assert {name: last[0] for name, last in spent.accepted.items()} == dict.fromkeys("abc", 3)


def test_a_run_of_a_released_version_continues_with_its_own_hash_algorithm(tmp_path):
    subprocess.run(
        ["tar", "xzf", Path(__file__).with_name("released.tar.gz")], cwd=tmp_path, check=True
    )
    released = RunDir(tmp_path / "out")
    earlier = released.read_training()
    released.write_status(earlier.status.replace(phase="Succeeded"))  # it was interrupted
    task = continuation.build_task(pin(tmp_path, earlier.name), 1)
    digest = earlier_model.copy_model(task, tmp_path / "second").result["digest"]
    assert digest == contract.split_digest(earlier.status.global_model.digest)[0]
    first, _ = model_history.read_own_history(tmp_path / "second" / task.output)[1]
    assert (first.name, first.privacy, first.is_early) == (earlier.name, "none", True)
    models = (
        Path(task.source),
        tmp_path / "second" / task.output,
    )
    schemas = [(folder / contract.SCHEMA_FILE).read_text() for folder in models]
    assert [contract.find_reading(text) for text in schemas] == [1, contract.READING]


@pytest.mark.thorough
def test_the_folder_of_a_training_that_no_longer_exists_stands_for_its_last_model(tmp_path):
    """This is how a restored training goes on. Bare tensors would lose the frozen factors."""
    spec = an_adapter(tmp_path, "FrozenA") | {"rounds": 2}
    assert train(tmp_path, "first", spec)[0] == 0
    (folder,) = tmp_path.glob("runs/first-out/exchange/first-*")
    spec["model"] |= {"claimName": "old", "path": f"{folder.name}/global"}
    code, said = train(tmp_path, "second", spec | {"rounds": 1}, f"--claim=old={folder.parent}")
    assert code == 0, said
    np.testing.assert_equal(load_model(tmp_path, "second", 0), load_model(tmp_path, "first", 2))
    first, second = (
        RunDir(tmp_path / f"runs/{name}-out").read_training().status for name in ("first", "second")
    )
    assert second.global_model.base_model == first.global_model.base_model is not None
