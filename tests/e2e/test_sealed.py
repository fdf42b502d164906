"""Hospitals hide their updates behind masks on the real cluster, and two key holders open only the
sum.
"""

from typing import Any

import pytest

from devcluster import stack
from fedtrain.identity.keys import SecretKey
from fedtrain.identity.roster import Roster
from tests.support.e2e import NAMESPACE, a_federation, pods, reaches, record_of

pytestmark = [pytest.mark.cluster, pytest.mark.release]

NAMES = ("north", "south", "west")


def an_identity(name: str, key: SecretKey, roster: Roster) -> dict[str, Any]:
    """A participant's Secret, as `kubectl create secret` makes it from the participant's folder."""
    texts = {"key": key.line + "\n", "roster.json": roster.to_json()}
    about = {"apiVersion": "v1", "kind": "Secret", "stringData": texts}
    return {**about, "metadata": {"name": f"{name}-identity", "namespace": NAMESPACE}}


def a_scratch(name: str) -> dict[str, Any]:
    spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Mi"}}}
    about = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "spec": spec}
    return {**about, "metadata": {"name": f"{name}-scratch", "namespace": NAMESPACE}}


@pytest.mark.parametrize("mode", ["PerRound", "Resident"])
def test_two_key_holders_open_each_sum(installed: str, mode: str) -> None:
    training = f"sealed-{mode.lower()}"
    keys = {name: SecretKey.generate(name) for name in NAMES}
    roster = Roster.from_keys([key.public for key in keys.values()], NAMES)
    for name, key in keys.items():
        stack.apply(an_identity(f"{training}-{name}", key, roster))
        stack.apply(a_scratch(f"{training}-{name}"))
    stack.apply(
        a_federation(
            training,
            installed,
            rounds=2,
            pods=mode,
            participants=[
                {
                    "name": name,
                    "identity": {"secretName": f"{training}-{name}-identity"},
                    "scratch": {"claimName": f"{training}-{name}-scratch"},
                }
                for name in NAMES
            ],
            privacy={"roster": roster.fingerprint, "keyHolders": list(NAMES)},
            strategy={"normBound": 100.0},
            weight={"by": "Uniform"},
            quorum={"minimum": 3},
        )
    )
    status = reaches(training, "Succeeded")
    assert (status["reason"], status["progress"]) == ("AllRoundsDone", "2/2")
    for number in (1, 2):
        record = record_of(training, number)["status"]
        assert [p["state"] for p in record["participants"]] == ["Accepted"] * 3
        assert [task["state"] for task in record["openings"]] == ["Reported"] * 2
        assert {"Gathering", "Opening", "Aggregating"} <= record["durations"].keys()
    # With resident pods, the hub gathers, and the pods that opened round 1 open round 2 as well.
    for role, count in (("gather", 1), ("open", 2)):
        found = pods(training, f"fedtrain.dev/role={role}", "fedtrain.dev/round=2")
        assert len(found) == (0 if mode == "Resident" else count)
