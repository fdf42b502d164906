"""A script finds its data folder in the same way on a laptop, a cluster and a site."""

import os
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

import fedtrain
from fedoperator.api.consent_settings import SiteSettings
from fedoperator.api.security import Security
from fedoperator.api.training import TrainingSpec
from fedoperator.protocol.offers import Offer
from fedoperator.resources import jobs
from fedoperator.rounds.workloads import Workload
from fedoperator.runtime.local_commands import Machine
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.runner import workloads
from fedtrain import launch
from fedtrain.contract import Role
from fedtrain.errors import ContractError
from tests.support.resources.jobs import workloads_of
from tests.support.rounds.simulator import a_cluster

CLAIM = {"data": {"claimName": "scans", "mountPath": "/scans"}}
OWN = {"trainer": {"env": [{"name": "DATA", "value": "/own"}]}}


@pytest.fixture(autouse=True)
def _no_data_in_the_shell(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("DATA", raising=False)


def a_workload(role: Role = Role.TRAIN, **fields: Any) -> Workload:
    people = [{"name": name, **fields} for name in ("north", "south")]
    cluster = a_cluster(rounds=1, evaluation={"by": "north"}).edit_spec(participants=people)
    return workloads_of(cluster)[role]


def seen(environment: dict[str, str]) -> tuple[str, str | None]:
    """What a script that is launched with `environment` gets from data_dir() and DATA."""
    launch.prepare_environment(environment, 1)
    with mock.patch.dict(os.environ, environment, clear=True):
        try:
            return str(fedtrain.data_dir()), os.environ.get("DATA")
        except ContractError as error:
            return error.reason, os.environ.get("DATA")


def in_a_pod(workload: Workload, **of_the_image: str) -> tuple[str, str | None]:
    (container,) = jobs.build_job(workload, "")["spec"]["template"]["spec"]["containers"]
    return seen(of_the_image | {one["name"]: one.get("value", "") for one in container["env"]})


def on_a_laptop(workload: Workload, out: Path, **claims: Path) -> tuple[str, str | None]:
    machine = Machine(folder=RunDir(out), scripts=out, claims=claims)
    return seen(dict(machine.build_commands(workload, "uid")[0].environment))


@pytest.mark.parametrize("role", [Role.INIT, Role.TRAIN, Role.EVALUATE])
def test_every_task_of_a_script_gets_the_folder_of_its_claim(role: Role, tmp_path: Path) -> None:
    workload = a_workload(role, **CLAIM)
    assert in_a_pod(workload) == ("/scans", "/scans")
    assert on_a_laptop(workload, tmp_path, scans=Path("/here")) == ("/here", "/here")


def test_a_participant_gets_only_its_folder_of_a_shared_claim(tmp_path: Path) -> None:
    workload = a_workload(data={"claimName": "scans", "subPath": "north"})
    (container,) = jobs.build_job(workload, "")["spec"]["template"]["spec"]["containers"]
    mount = {"name": "data", "mountPath": "/data", "subPath": "north", "readOnly": True}
    assert [one for one in container["volumeMounts"] if one["name"] == "data"] == [mount]
    assert on_a_laptop(workload, tmp_path, scans=Path("/here")) == ("/here/north", "/here/north")


def test_a_site_gives_the_owners_claim_or_folder(tmp_path: Path) -> None:
    offer = Offer.from_workload(a_workload())
    pod = workloads.build_pod_workload(
        offer, SiteSettings.model_validate(CLAIM), "site", Security()
    )
    assert in_a_pod(pod) == ("/scans", "/scans")
    process = workloads.build_process_workload(offer, SiteSettings(env={"DATA": "/srv"}))
    assert on_a_laptop(process, tmp_path) == ("/srv", "/srv")


def test_the_variable_keeps_a_value_from_the_spec_or_the_image(tmp_path: Path) -> None:
    workload = a_workload(**CLAIM, **OWN)
    assert in_a_pod(workload) == ("/scans", "/own")
    assert in_a_pod(a_workload(**CLAIM), DATA="/baked") == ("/scans", "/baked")
    assert on_a_laptop(workload, tmp_path, scans=Path("/here")) == ("/here", "/own")
    assert on_a_laptop(workload, tmp_path) == ("/own", "/own")


def test_the_shells_variable_never_stands_for_a_claim(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("DATA", "/shell")
    workload = a_workload(**CLAIM)
    assert on_a_laptop(workload, tmp_path, scans=Path("/here")) == ("/here", "/here")
    assert on_a_laptop(workload, tmp_path) == ("NoData", "/shell")


def test_a_claim_without_a_folder_gets_a_warning_and_no_error(tmp_path: Path) -> None:
    spec = a_workload(**CLAIM).training.spec
    for claims, remarks in (({}, 1), ({"scans": tmp_path}, 0)):
        machine = Machine(folder=RunDir(tmp_path), scripts=tmp_path, claims=claims)
        assert list(machine.find_problems(spec)) == []
        assert (
            sum("--claim scans=FOLDER" in line for line in machine.find_warnings(spec)) == remarks
        )


def test_a_recipe_does_not_start_without_the_folders_of_its_data(tmp_path: Path) -> None:
    spec = TrainingSpec.model_validate(
        {
            "rounds": 1,
            "recipe": {"name": "SFT", "data": {"files": ["*"]}},
            "model": {"base": {"hub": "org/model"}},
            "trainer": {"image": "recipes"},
            "exchange": {"size": "1Gi"},
            "participants": [{"name": n, "data": {"claimName": n}} for n in ("north", "south")],
        }
    )
    machine = Machine(folder=RunDir(tmp_path), scripts=tmp_path, claims={"north": tmp_path})
    (refusal,) = machine.find_problems(spec)
    assert "--claim south=FOLDER" in refusal


def test_a_script_without_data_gets_its_default_or_an_error() -> None:
    assert fedtrain.data_dir("mine") == Path("mine")
    assert in_a_pod(a_workload()) == ("NoData", None)
