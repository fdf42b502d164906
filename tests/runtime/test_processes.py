"""Tests the processes that `fedtrain run` starts in place of a Job's pods: their number,
environment variables and folders.
"""

import dataclasses
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks.harness.coordinator import until
from fedoperator.rounds.workloads import Workload
from fedoperator.runtime import processes
from fedoperator.runtime.executor import Executor
from fedoperator.runtime.local_commands import Machine
from fedoperator.runtime.run_directory import RunDir
from fedtrain.contract import Role
from tests.support.resources.jobs import workloads_of
from tests.support.rounds.simulator import a_cluster


def of_each_role(**spec) -> dict[Role, Workload]:
    return workloads_of(a_cluster(rounds=1, evaluation={"by": "north"}).edit_spec(**spec))


def a_machine(tmp_path: Path) -> Machine:
    return Machine(folder=RunDir(tmp_path), scripts=tmp_path, claims={})


def test_the_shards_of_an_aggregation_are_processes_that_know_their_index(tmp_path: Path) -> None:
    workload = of_each_role(aggregation={"shards": 3})[Role.AGGREGATE]
    commands = a_machine(tmp_path).build_commands(workload, "uid")
    assert [c.environment["JOB_COMPLETION_INDEX"] for c in commands] == ["0", "1", "2"]
    assert {tuple(c.arguments) for c in commands} == {
        (sys.executable, "-P", "-m", "fedtrain.aggregation"),
    }
    assert len({c.log for c in commands}) == 3
    assert len({c.environment["FEDTRAIN_TERMINATION_LOG"] for c in commands}) == 3


@pytest.mark.parametrize("module", ["fedtrain.recipes.sft", "train"])
def test_only_the_users_own_command_imports_from_their_folder(tmp_path: Path, module: str) -> None:
    (tmp_path / "colorsys.py").write_text("print('own')")
    workload = of_each_role()[Role.TRAIN]
    trainer = workload.trainer.replace(command=["torchrun", "-m", module])
    workload = dataclasses.replace(workload, trainer=trainer)
    (command,) = a_machine(tmp_path).build_commands(workload, "uid")
    words = [sys.executable, "-m", "colorsys"]
    said = subprocess.check_output(words, cwd=command.folder, env=command.environment, timeout=60)
    assert bool(said) == (module == "train")


def test_none_of_our_programs_imports_from_the_current_folder() -> None:
    unsafe = re.compile(r'sys\.executable,\s+"-[mc]"')
    root = Path(__file__).parents[2]
    sources = [*root.glob("operator/**/*.py"), *root.glob("trainer/**/*.py")]
    assert sources
    assert [path for path in sources if unsafe.search(path.read_text())] == []


def test_the_index_of_our_own_pod_is_not_passed_on(tmp_path: Path, monkeypatch) -> None:
    """`fedtrain run` may itself run in a pod of an Indexed Job; its processes must not inherit the
    pod's index.
    """
    monkeypatch.setenv("JOB_COMPLETION_INDEX", "7")
    for workload in of_each_role().values():
        (command,) = a_machine(tmp_path).build_commands(workload, "uid")
        assert command.environment["JOB_COMPLETION_INDEX"] == "0"


def test_a_participant_keeps_one_folder_for_training_and_evaluation(tmp_path: Path) -> None:
    work = of_each_role()
    machine = a_machine(tmp_path)
    for role in (Role.TRAIN, Role.EVALUATE):
        (command,) = machine.build_commands(work[role], "uid")
        scratch = Path(command.environment["FEDTRAIN_SCRATCH"])
        assert scratch == tmp_path / "scratch" / work[role].key.participant
        assert scratch.is_dir()


def test_only_participants_get_a_scratch_folder(tmp_path: Path) -> None:
    work = of_each_role()
    for role in (Role.PREPARE, Role.INIT, Role.AGGREGATE):
        (command,) = a_machine(tmp_path).build_commands(work[role], "uid")
        assert "FEDTRAIN_SCRATCH" not in command.environment
    assert not (tmp_path / "scratch").exists()


def test_an_aggregation_of_several_shards_is_observed_as_several(tmp_path: Path) -> None:
    children = Executor(RunDir(tmp_path), a_machine(tmp_path), jobs=1)
    children.create(of_each_role(aggregation={"shards": 3})[Role.AGGREGATE])
    (child,) = children.observe().workloads
    assert child.nodes == 3


def test_updates_need_no_flush_if_the_machine_runs_the_whole_training(tmp_path: Path) -> None:
    for whole, flush in ((True, "0"), (False, None)):
        machine = dataclasses.replace(a_machine(tmp_path), runs_whole_training=whole)
        (command,) = machine.build_commands(of_each_role()[Role.TRAIN], "uid")
        assert command.environment.get("FEDTRAIN_FLUSH") == flush


def test_ranks_know_how_long_they_have_to_save(tmp_path: Path) -> None:
    (command,) = a_machine(tmp_path).build_commands(of_each_role()[Role.TRAIN], "uid")
    assert command.environment["FEDTRAIN_GRACE"] == "100"
    trainer = {"image": "i", "command": ["c"], "terminationGracePeriodSeconds": 145}
    (command,) = a_machine(tmp_path).build_commands(
        of_each_role(trainer=trainer)[Role.TRAIN], "uid"
    )
    assert command.environment["FEDTRAIN_GRACE"] == "145"


def test_a_process_that_exits_during_the_search_is_passed_over(monkeypatch):
    """Linux answers ESRCH, which pathlib does not take for a missing file."""
    stat = os.stat

    def stat_after_exit(path, **options):
        if str(path).endswith("/environ"):
            raise ProcessLookupError
        return stat(path, **options)

    monkeypatch.setattr(os, "stat", stat_after_exit)
    assert processes.find_marked("nobody") == []


@pytest.mark.linux
@pytest.mark.system
@pytest.mark.parametrize("mounted", ["own", "other"])
def test_a_process_in_a_container_is_killed_only_if_it_has_the_same_folder(tmp_path, mounted):
    """Containers mount different folders at one path, so their marks can be equal."""
    for name in ("own", "other"):
        (tmp_path / name / "children").mkdir(parents=True)
    marker = str(tmp_path / "own/children/task")
    script = f"mount --bind {mounted} own && exec cat"
    with subprocess.Popen(
        ["unshare", "--map-root-user", "--mount", "sh", "-c", script],
        cwd=tmp_path,
        env=os.environ | {processes.MARKER_ENV: marker},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as process:
        os.write(process.stdin.fileno(), b"ready\n")
        assert process.stdout.readline() == b"ready\n"
        processes.kill(marker)
    assert process.returncode == (-signal.SIGKILL if mounted == "own" else 0)


@pytest.mark.processes
def test_a_stop_waits_for_the_script_although_nobody_reads_the_output(tmp_path: Path) -> None:
    script = "trap 'sleep 1; touch saved; exit' TERM; touch begun; while :; do sleep 0.1; done"
    work = of_each_role(trainer={"image": "i", "command": ["sh", "-c", script]})[Role.TRAIN]
    executor = Executor(RunDir(tmp_path), a_machine(tmp_path), jobs=1)
    (tmp_path / "logs").mkdir()
    (tmp_path / "exchange" / work.folder).mkdir(parents=True)
    reader, writer = os.pipe()
    os.close(reader)
    executor.warn = lambda line: os.write(writer, line.encode())
    executor.create(work)
    try:
        executor.poll()
        until((tmp_path / "begun").exists, 30)
        executor.save_rounds(lambda: False)
    finally:
        processes.kill(str(tmp_path / "children"))
        os.close(writer)
    assert (tmp_path / "saved").exists()
