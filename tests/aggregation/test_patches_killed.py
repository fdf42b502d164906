"""An aggregator that writes a patch may be killed at any change of a file."""

import dataclasses
import shutil
from contextlib import ExitStack

import pytest

from fedtrain import contract
from fedtrain.aggregation.entrypoint import main
from tests.support.aggregation.federation import environment
from tests.support.aggregation.kill_points import forked
from tests.support.aggregation.patches import INT2, PatchedTraining, a_model, hash_files
from tests.support.tiers import for_release

pytestmark = [pytest.mark.processes, for_release]


def run_shards(root, task, kill):
    """Kill the first shard before its change number `kill`, and start it again.

    Returns the exit codes of both of its processes.
    """

    def start(shard, at):
        variables = environment(root, root / f"message-{shard}", threads=1)
        variables |= {contract.TASK_ENV: contract.encode_task(task), contract.SHARD_ENV: str(shard)}
        return running.enter_context(forked(main, at, variables))

    with ExitStack() as running:
        others = [start(shard, 0) for shard in range(1, task.shards)]
        first = start(0, kill)()
        if (root / task.output).exists():
            assert (root / contract.patch_folder(task.round, 1) / "patch.json").exists()
        second = start(0, 0)()
        assert [wait() for wait in others] == [0] * len(others)
    return first, second


@pytest.mark.parametrize("shards", [1, 2])
def test_a_run_after_a_kill_at_any_change_publishes_the_same_bytes(tmp_path, shards):
    model = {name: a_model()[name] for name in ("b.weight", "bn.running_var")}
    training = PatchedTraining(tmp_path / "whole", model, download=INT2, shards=shards)
    training.run_round()
    task = training.prepare_round()
    retry = dataclasses.replace(task, attempt=2, output=contract.global_folder(task.round, 2))
    prepared = shutil.copytree(training.root, tmp_path / "prepared")
    wanted = {}
    for one in (task, retry):
        training.root = shutil.copytree(prepared, tmp_path / f"attempt-{one.attempt}")
        training.aggregate(one)
        wanted[one.attempt] = hash_files(training.root / "global")
    for kill in range(1, 200):
        root = training.root = shutil.copytree(prepared, tmp_path / f"killed-{kill}")
        first, second = run_shards(root, task, kill)
        if second != 0:
            # The killed shard had taken another shard's file, so the operator starts all again.
            assert shards > 1
            assert (
                contract.Message.decode((root / "message-0").read_text()).reason == "ShardDiffers"
            )
            training.aggregate(retry)
        assert hash_files(root / "global") == wanted[2 if second else 1], kill
        if first == 0:
            break
        assert first == -9
    assert 15 < kill < 199
