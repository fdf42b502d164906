"""FEDTRAIN_CLUSTER selects one of the clusters that can run side by side on a machine."""

import dataclasses
import ipaddress
import itertools
import json
import os
import pathlib
import subprocess
import sys

import pytest

from devcluster import settings, teardown

pytestmark = pytest.mark.system

STATE = "from devcluster import settings; s = settings.settings(); print(s.place.name, s.state)"


def run(number: str, *words: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "FEDTRAIN_CLUSTER": number, "FEDTRAIN_STATE": "/somewhere/state"}
    return subprocess.run(
        [sys.executable, *words], env=environment, capture_output=True, text=True, timeout=60
    )


def test_the_first_cluster_has_the_names_and_addresses_in_the_readme() -> None:
    assert settings.place(1) == settings.Place(
        name="fedtrain-dev",
        host_address="100.90.0.1",
        node_address="100.90.0.2",
        pod_cidr="100.91.0.0/16",
        service_cidr="100.92.0.0/16",
        kubernetes_address="100.92.0.1",
    )


def test_clusters_share_no_name_and_no_address() -> None:
    places = [settings.place(number) for number in settings.CLUSTERS]
    assert len({place.name for place in places}) == len(places)
    assert all(len(place.name) <= 15 for place in places), "the kernel refuses longer link names"
    networks = [
        ipaddress.ip_network(cidr, strict=False)
        for place in places
        for cidr in (f"{place.host_address}/30", place.pod_cidr, place.service_cidr)
    ]
    assert all(one.subnet_of(ipaddress.ip_network("100.64.0.0/10")) for one in networks)
    for one, other in itertools.combinations(networks, 2):
        assert not one.overlaps(other)


@pytest.mark.parametrize(
    ("number", "selected"),
    [("", "fedtrain-dev /somewhere/state"), ("2", "fedtrain-dev-2 /somewhere/state-2")],
)
def test_the_number_selects_the_name_and_the_state_folder(number: str, selected: str) -> None:
    assert run(number, "-c", STATE).stdout.strip() == selected


@pytest.mark.parametrize(
    ("kubeconfig", "foreign"),
    [("/somewhere/state/admin.kubeconfig", "None"), ("/home/me/config", "/home/me/config")],
)
def test_the_number_selects_a_cluster_although_kubeconfig_names_another_of_devcluster(
    monkeypatch: pytest.MonkeyPatch, kubeconfig: str, foreign: str
) -> None:
    monkeypatch.setenv("KUBECONFIG", kubeconfig)
    shown = "from devcluster import settings; print(settings.settings().foreign_kubeconfig)"
    assert run("2", "-c", shown).stdout.strip() == foreign


@pytest.mark.parametrize("number", ["0", "21", "-1", "two"])
def test_an_unknown_number_is_refused_in_one_line(number: str) -> None:
    refused = run(number, "-m", "devcluster", "status")
    problem = f"FEDTRAIN_CLUSTER={number}: no such cluster; use a number from 1 to 20"
    assert (refused.returncode, refused.stderr) == (1, f"devcluster: {problem}\n")


def test_a_second_cluster_remembers_what_the_machine_was_before_the_first(
    tmp_path: pathlib.Path,
) -> None:
    first, second = (
        dataclasses.replace(
            settings.settings(), state=tmp_path / own, other_states=(tmp_path / other,)
        )
        for own, other in (("1", "2"), ("2", "1"))
    )
    before = {"tunables": {"/proc/sys/kernel/panic": "77"}, "absent": ["/run/nowhere"]}
    first.state.mkdir()
    (first.state / "before.json").write_text(json.dumps(before))
    assert teardown.saved_by_others(first) == []

    teardown.remember(second)
    assert json.loads((second.state / "before.json").read_text()) == before
    assert teardown.saved_by_others(first) == [second.state / "before.json"]
