"""Nobody trains for a sum that the key holders who were not restored cannot open."""

import pytest

from fedoperator.rounds.model import continuation
from fedoperator.rounds.observed import KEY_HOLDER_RESTORED, Failure
from fedoperator.rounds.status import outlook
from fedtrain.contract import Role
from tests.support.rounds.simulator import a_training, sealed
from tests.support.rounds.site_reports import WithSites

pytestmark = pytest.mark.promise

NAMES = ("north", "south", "east", "west")


def run_until(role: Role, holders: int = 2, rounds: int = 3, on_miss: str = "Retry") -> WithSites:
    spec = sealed(holders=holders, rounds=rounds, exchange={"claimName": "sites"})
    spec["participants"] = [{"name": name, "site": name} for name in NAMES]
    spec["trainer"] = {"image": "none", "command": ["python"]}
    spec["quorum"] |= {"deadline": "1h", "onMiss": on_miss}
    spec["privacy"] |= {"budget": {"epsilon": 3, "delta": 1e-5}}
    cluster = WithSites(training=a_training(**spec), budget_attempts=9)
    cluster.sites = {}
    for name in NAMES:
        cluster.report(name)
    for _ in range(10):
        if cluster.settle().active_tasks(role):
            return cluster
        cluster.succeed_all()
    pytest.fail(f"there was no task {role}")


def assert_blocked(cluster: WithSites, published: int) -> None:
    for _ in range(3):
        assert not cluster.settle().active_tasks(Role.TRAIN)
        cluster.succeed_all().advance_time(days=1)
    training = cluster.settle().training
    assert (training.status.phase, training.status.reason) == ("Blocked", KEY_HOLDER_RESTORED)
    assert "site invite --replace north " in training.status.message
    assert not cluster.active_tasks()
    assert not outlook.will_resume(training, [cluster.round()])
    # The message's --from must accept this training.
    assert continuation.find_problem(training.spec, training) is None
    assert continuation.pin(a_training(), training).status.earlier.model.round == published


@pytest.mark.parametrize("holders", [2, 3])
@pytest.mark.parametrize("role", [Role.INIT, Role.TRAIN, Role.GATHER, Role.AGGREGATE])
def test_too_few_holders_block_the_training_before_anybody_trains_again(role, holders):
    cluster = run_until(role, holders, on_miss="Fail" if holders == 2 else "Retry")
    for name in NAMES[: holders - 1]:
        cluster.report(name, is_restored=True)
    assert_blocked(cluster, published=int(role is Role.AGGREGATE))


def test_a_refused_opening_blocks_even_if_the_sites_cannot_be_read():
    cluster = run_until(Role.OPEN)
    cluster.sites = None
    cluster.fail(cluster.task("north", Role.OPEN), Failure.CONTRACT, KEY_HOLDER_RESTORED)
    assert_blocked(cluster, published=0)


def test_two_of_three_holders_finish_the_training():
    cluster = run_until(Role.OPEN, holders=3, rounds=1)
    for name in ("north", "west"):  # west holds no key
        cluster.report(name, is_restored=True)
    cluster.fail(cluster.task("north", Role.OPEN), Failure.CONTRACT, KEY_HOLDER_RESTORED)
    assert cluster.run_to_end().training.status.phase == "Succeeded"


def test_a_restore_after_the_holders_last_opening_costs_nothing():
    cluster = run_until(Role.OPEN, rounds=1)
    cluster.succeed(cluster.task("north", Role.OPEN))
    cluster.report("north", is_restored=True)
    assert cluster.settle().training.status.phase == "Aggregating"
    assert cluster.run_to_end().training.status.phase == "Succeeded"
