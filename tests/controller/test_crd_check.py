"""The operator refuses outdated CRDs, and updating them changes no started training."""

import asyncio
import json
import pathlib
import shlex
import time
from collections.abc import Callable, Iterator

import pytest

from devcluster.replica import Replica
from fedoperator.client import apply
from fedoperator.client.kube import KubeClient
from fedoperator.controller import crd_check
from fedoperator.kube import api_session
from fedoperator.kube.async_client import AsyncKubeClient
from fedtrain.contract import VERSION
from tests.support import releases
from tests.support.controller.harness import a_training
from tests.support.docs import ROOT
from tests.support.kubectl import Kubectl, serving

APPLY = ("apply", "--server-side", "--force-conflicts", "-f")


@pytest.mark.parametrize(
    ("title", "expected"), [("", True), ("0.9.0", True), (VERSION, False), ("0.100.0", False)]
)
def test_only_an_earlier_version_is_outdated(title: str, expected: bool) -> None:
    assert crd_check.is_outdated(title) is expected


def wait_until(condition: Callable[[], object]) -> None:
    limit = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < limit
        time.sleep(0.2)


def find_problem(kubeconfig: pathlib.Path) -> str | None:
    async def ask() -> str | None:
        session = api_session.ApiSession(await api_session.load_config(kubeconfig))
        try:
            return await crd_check.find_problem(AsyncKubeClient(session))
        finally:
            await session.close()

    return asyncio.run(ask())


@pytest.fixture
def outdated(tmp_path: pathlib.Path) -> Iterator[Kubectl]:
    """An API server of its own, with the CRDs of 0.10.0."""
    releases.unpack_release(releases.RELEASES[11], tmp_path / "release", "manifests/crds")
    with serving() as kubectl:
        assert kubectl(*APPLY, str(tmp_path / "release/manifests/crds"))[0] == 0
        wait_until(lambda: find_problem(kubectl.kubeconfig))
        yield kubectl


@pytest.mark.apiserver
def test_the_operator_waits_without_the_lease_until_its_command_is_run(outdated, tmp_path) -> None:
    operator = Replica(outdated.kubeconfig, tmp_path / "log", NAMESPACE="default")
    try:
        wait_until(lambda: "older than the operator" in operator.get("/readyz")[1])
        assert operator.get("/healthz")[0] == 200
        assert outdated.read("leases", "-n", "default")["items"] == []
        _, *words, folder = shlex.split(operator.get("/readyz")[1].split("`")[1])
        assert outdated(*words, str(ROOT / folder))[0] == 0
        wait_until(lambda: operator.get("/readyz")[0] == 200)
        wait_until(lambda: operator.metric("fedtrain_operator_leader") == 1)
    finally:
        operator.process.kill()
        operator.process.wait()


@pytest.mark.apiserver
@pytest.mark.release
def test_the_check_needs_no_role_and_gives_way_if_it_is_forbidden(outdated, tmp_path) -> None:
    assert outdated("create", "serviceaccount", "plain")[0] == 0
    config = json.loads(outdated("config", "view", "--raw", "-o", "json")[1])
    config["users"][0]["user"] = {"token": outdated("create", "token", "plain")[1].strip()}
    plain = tmp_path / "plain"
    plain.write_text(json.dumps(config))
    assert "older than the operator" in (find_problem(plain) or "")
    rules = [{"verbs": ["get"], "nonResourceURLs": ["/apis/*"]}]
    patch = json.dumps({"rules": rules})
    assert outdated("patch", "clusterrole", "system:discovery", "-p", patch)[0] == 0
    wait_until(lambda: find_problem(plain) is None)


@pytest.mark.apiserver
def test_a_started_training_keeps_its_defaults_however_it_is_applied(outdated) -> None:
    def build(name: str) -> dict:
        spec = {"quorum": {"deadline": "1h"}, "seed": 7, "selection": {"fraction": 0.5}}
        return a_training(**spec) | {"metadata": {"name": name}}

    ways = {"client": ("apply",), "server": ("apply", "--server-side"), "ours": ("create",)}
    started = ("--subresource=status", "--type=merge", "-p", '{"status": {"round": 2}}')
    for name, words in ways.items():
        assert outdated(*words, "-f", "-", document=build(name))[0] == 0
        assert outdated("patch", "fedt", name, *started)[0] == 0
    assert outdated(*APPLY, str(ROOT / "manifests/crds"))[0] == 0
    wait_until(lambda: find_problem(outdated.kubeconfig) is None)
    for name in ("client", "server"):
        assert outdated(*ways[name], "-f", "-", document=build(name))[0] == 0
    server = KubeClient("default", outdated.kubeconfig)
    assert apply.apply_training(server, build("ours")) == []
    apply.apply_training(server, build("new"))
    stored = {one["metadata"]["name"]: one["spec"] for one in outdated.read("fedt")["items"]}
    minimums = {name: spec["quorum"].get("minimum") for name, spec in stored.items()}
    assert minimums == {"client": 1, "server": 1, "ours": 1, "new": None}
    seeds = {name: spec["selection"].get("seed") for name, spec in stored.items()}
    assert seeds == {"client": 0, "server": 0, "ours": 0, "new": None}
