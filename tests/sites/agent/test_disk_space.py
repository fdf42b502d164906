"""A site's full disk is called that at both ends, and no task trains without room."""

import json
import shutil
from dataclasses import replace
from pathlib import Path

import pytest

from fedoperator.protocol.listing import OfferedTask
from fedoperator.protocol.offers import Progress
from fedoperator.resources import job_status
from fedoperator.rounds.observed import Failure, Problem, WorkloadState
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent import disk_space, status_lines
from fedoperator.sites.agent.steps import TaskState, next_step
from fedoperator.sites.records import storage
from fedtrain.contract.codecs import CODECS
from tests.support.sites.agent_storage import done, training
from tests.support.sites.workload_status import CHILD

OFFER = training(1)


def a_schema(values: object, name: str = "w", kind: str = "parameter") -> dict[str, object]:
    return {"tensors": [{"name": name, "dtype": "F32", "shape": [values], "kind": kind}]}


def a_site(root: Path, schema: object) -> RunDir:
    folder = RunDir(root)
    folder.exchange.mkdir()
    storage.prepare(folder)
    done(folder, OFFER)
    (storage.model_folder(folder, OFFER) / "schema.json").write_text(json.dumps(schema))
    return folder


@pytest.mark.parametrize(
    "reason", ["ExchangeFull", "ExchangeNotWritable", "ExchangeUnreadable", "ExchangeFailed"]
)
def test_what_a_script_calls_the_exchange_is_the_sites_disk(reason: str) -> None:
    problem = Problem(reason=reason, message="cannot publish")
    failed = replace(CHILD, state=WorkloadState.FAILED, failure=Failure.FREE, problem=problem)
    state = TaskState(offered=OfferedTask(offer=OFFER), workload=failed)
    step = next_step(state)
    assert step.progress.reason == "SiteDiskFailed"
    assert "failed: SiteDiskFailed" in status_lines.format_status("id", state, step, "")
    from_old_agent = Progress(state="Failed", reason=reason, exit=74)
    assert job_status.apply_progress(CHILD, from_old_agent).problem.reason == "SiteDiskFailed"
    from_gateway = Progress(state="Ready").with_hold(reason, "enlarge the claim")
    assert job_status.apply_progress(CHILD, from_gateway).problem.reason == reason


@pytest.mark.promise
def test_a_task_waits_for_room_and_only_the_owner_sees_the_path(tmp_path: Path) -> None:
    folder = a_site(tmp_path, a_schema(shutil.disk_usage(tmp_path).total))
    problem = disk_space.find_shortage(folder, OFFER)
    state = TaskState(offered=OfferedTask(offer=OFFER), has_model=True, problem=problem)
    step = next_step(state)
    assert (step.progress.state, step.progress.reason) == ("Pending", "SiteDiskFailed")
    assert str(tmp_path) not in step.progress.message
    assert str(tmp_path) in status_lines.format_status("id", state, step, "")
    (storage.output_folder(folder, OFFER) / "receipt.json").touch()
    assert disk_space.find_shortage(folder, OFFER) is None, "the update exists already"


@pytest.mark.parametrize(
    "schema",
    [a_schema(1000), a_schema("many"), a_schema(float("inf")), a_schema(-(10**400)), [], {}],
)
def test_a_small_or_damaged_model_is_left_to_the_script(tmp_path: Path, schema: object) -> None:
    assert disk_space.find_shortage(a_site(tmp_path, schema), OFFER) is None


def test_the_estimate_counts_only_what_the_update_must_contain() -> None:
    def estimate(schema: dict[str, object], **fields: object) -> int:
        return disk_space.estimate_update(schema, replace(OFFER.task, **fields))

    assert estimate(a_schema(1000)) == 4000
    sizes = {name: estimate(a_schema(1000), codec={"name": name}) for name in CODECS}
    assert sizes == {"BFloat16": 2000, "Int8": 1000, "Int4": 500, "Int2": 250, "TopK": 40}
    assert estimate(a_schema(1000, kind="frozen")) == 0
    assert estimate(a_schema(1000, "q.lora_A"), adapters={"aggregation": "Product", "rank": 1}) == 0
