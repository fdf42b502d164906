"""A limit that an owner has set holds for every nearby run on the same data folder."""

import shlex
import shutil
from pathlib import Path

import pytest

from fedoperator.cli.main import main
from fedoperator.common.errors import UsageError
from fedoperator.local import ledgers
from fedtrain.privacy import ledger
from tests.support.failing_disk import fail_to_inspect
from tests.support.init_projects import finish, prepare_run
from tests.support.sites.invitations import a_project

pytestmark = pytest.mark.promise

LOCAL = ["privacy={budget: {epsilon: 3, delta: 0.00001}}", "strategy=null"]


@pytest.fixture
def project(tmp_path):
    """It has been trained once, in `out`, with a budget of 3."""
    (folder := tmp_path / "project").mkdir()
    a_project(folder, 3)
    finish(folder)
    return folder


def start(project, out, settings=(), claims=()):
    """The ledger of leeds as the run begins, and the run's warnings."""
    training, machine = prepare_run(project, out, settings)
    machine.claims.update(claims)
    with machine.folder.lock():
        ledgers.carry_over(training, training.spec, machine)
    warnings = list(ledgers.find_uncounted(training, training.spec, machine))
    return ledger.read(machine.folder.scratch("leeds")), warnings


def set_limit(run, epsilon):
    ledger.set_limit(run / "scratch/leeds", epsilon, 1e-5)


@pytest.mark.parametrize("settings", [[], LOCAL], ids=["shared", "local"])
def test_a_variant_without_room_stops_until_the_owner_raises_the_limit(project, settings):
    spent = ledger.read(project / "out/scratch/leeds").epsilon(1e-5)
    set_limit(project / "out", spent + 0.01)
    with pytest.raises(UsageError, match="leeds has spent") as refusal:
        start(project, "faster", settings)
    assert not (project / "faster/training.yaml").exists()
    _, command = str(refusal.value).splitlines()
    assert main(shlex.split(command.replace("EPSILON", "20"))[1:]) == 0
    known, _ = start(project, "faster", settings)
    assert (known.limit.epsilon, known.epsilon(1e-5)) == (20, spent)


def test_all_variants_count_once_any_has_a_limit_and_until_then_none(project):
    finish(project, "faster")
    known, warnings = start(project, "slower")
    assert known.is_new
    assert warnings
    set_limit(project / "faster", 20)
    known, _ = start(project, "longer")
    assert (len(known.lines), known.limit.epsilon) == (2, 20)


def test_a_variant_without_a_budget_gets_the_limit_that_refuses_it(project):
    set_limit(project / "out", 20)
    known, _ = start(project, "open", ["privacy=null", "strategy=null"])
    assert not known.allows_unbounded("any")


def test_a_limit_on_a_failing_share_is_not_skipped(project, monkeypatch):
    set_limit(project / "out", 20)
    fail_to_inspect(monkeypatch, project / "out/scratch/leeds" / ledger.FOLDER / ledger.LIMIT_FILE)
    with pytest.raises(UsageError, match="cannot be copied"):
        start(project, "faster")


def test_the_folder_decides_and_not_the_names(project, tmp_path):
    set_limit(project / "out", 20)
    public = shutil.copytree(project / "data/leeds", tmp_path / "public")
    assert start(project, "public", claims={"leeds": public})[0].is_new
    training, machine = prepare_run(project, "swapped")
    machine.claims.update(york=project / "data/leeds", leeds=public)
    ledgers.carry_over(training.replace(name="other"), training.spec, machine)
    assert ledger.read(machine.folder.scratch("york")).limit.epsilon == 20


@pytest.mark.parametrize("change", ["moved", "unrecorded", "damaged"])
def test_a_run_whose_folder_is_unknown_counts_by_its_names(project, tmp_path, change):
    set_limit(project / "out", 20)
    if change == "moved":
        project = project.rename(tmp_path / "archive")
    else:  # as in the --out folders of 0.12.0
        Path(project, "out/data-folders.json").unlink()
    if change == "damaged":
        Path(project, "out/training.yaml").write_text("")
    assert start(project, "faster")[0].limit.epsilon == 20


@pytest.mark.parametrize("settings", [[], ["model.from={project}/out"]], ids=["variant", "later"])
def test_a_lowered_limit_reaches_a_run_unless_the_owner_has_set_one_there(project, settings):
    settings = [one.format(project=project) for one in settings]
    for scratch in project.glob("out/scratch/*"):
        ledger.set_limit(scratch, 20, 1e-5)
    assert start(project, "faster", settings)[0].limit.epsilon == 20
    set_limit(project / "out", 15)
    assert start(project, "faster", settings)[0].limit.epsilon == 15
    set_limit(project / "faster", 15)
    set_limit(project / "out", 10)
    assert start(project, "faster", settings)[0].limit.epsilon == 15
