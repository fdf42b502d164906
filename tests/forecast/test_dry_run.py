"""Tests that fedtrain's forecast of pods agrees with a simulated training in which every task
succeeds.
"""

from collections import Counter
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from fedoperator.api.field_types import parse_quantity
from fedoperator.api.training import TrainingSpec
from fedoperator.forecast import dry_run, estimate, file_sizes
from fedtrain.contract import Role
from tests.support.api.mistakes import sites
from tests.support.api.mistakes.recipes import with_classifier, with_recipe
from tests.support.rounds.simulator import a_cluster, a_spec

EVALUATIONS = [
    None,
    {},
    {"every": 2},
    {"by": "north"},
    {"evaluator": {"name": "judge"}, "every": 3},
]


def spec_of(participants: int, **changes: Any) -> TrainingSpec:
    return TrainingSpec.model_validate(a_spec(participants, **changes))


def count_pods(run: dry_run.DryRun) -> int:
    return sum(counts.total() for counts in run.pods.values())


@pytest.mark.release
@pytest.mark.thorough
@settings(max_examples=20, deadline=None)
@given(
    participants=st.integers(1, 6),
    rounds=st.integers(1, 5),
    fraction=st.sampled_from([0.2, 0.5, 1.0]),
    seed=st.integers(0, 9),
    evaluation=st.sampled_from(EVALUATIONS),
    shards=st.integers(1, 3),
    tuned=st.booleans(),
)
def test_the_dry_run_matches_a_training_without_failures(
    participants: int,
    rounds: int,
    fraction: float,
    seed: int,
    evaluation: dict[str, Any] | None,
    shards: int,
    tuned: bool,
) -> None:
    changes: dict[str, Any] = {
        "rounds": rounds,
        "selection": {"fraction": fraction, "seed": seed},
        "aggregation": {"shards": shards},
        "quorum": {"minimum": 1},
    }
    changes |= {} if evaluation is None else {"evaluation": evaluation}
    changes |= {"personalization": {"fineTune": {}}} if tuned else {}
    cluster = a_cluster(participants, **changes).run_to_end()
    assert cluster.training.status.phase == "Succeeded"
    happened: dict[int, Counter[Role]] = {}
    for identity, workload in cluster.workloads.items():
        happened.setdefault(identity.round, Counter())[identity.role] += workload.nodes
    play = dry_run.simulate(cluster.training.spec, "digits")
    assert play.pods == happened
    assert play.is_complete
    assert {n: list(names) for n, names in play.invited.items()} == {
        r.spec.round: r.spec.invited for r in cluster.rounds.values() if r.spec.round > 0
    }


def test_resident_pods_are_created_once_for_all_rounds() -> None:
    spec = spec_of(3, rounds=50, pods="Resident", evaluation={})
    play = dry_run.simulate(spec, "digits")
    assert count_pods(play) == 3 + 2  # those of three participants, the initial model and the hub
    assert max(map(len, play.moments)) == 3 + 1


def test_a_resident_pod_is_created_once_however_long_it_is_idle() -> None:
    spec = spec_of(6, rounds=30, pods="Resident", selection={"fraction": 0.2, "seed": 1})
    assert count_pods(dry_run.simulate(spec, "digits")) == 6 + 2


def test_rounds_beyond_those_simulated_repeat_the_later_ones() -> None:
    spec = spec_of(4, rounds=40, evaluation={"by": "north", "every": 2})
    whole = estimate.build_forecast(spec, "digits", None)
    assert whole.exact
    play = dry_run.simulate(spec, "digits", limit=4 * 20)
    assert not play.is_complete
    counted = Counter[Role]()
    for counts in play.pods.values():
        counted.update(counts)
    assert estimate._extrapolate_pods(play, spec, counted) == whole.pods


def test_a_thousand_participants_for_a_thousand_rounds_are_simulated_in_part() -> None:
    spec = spec_of(3, rounds=10_000)
    short = dry_run.simulate(spec, "digits", limit=30)
    assert short.last_round == 10
    assert not short.is_complete


def test_held_resources_count_all_simultaneous_pods() -> None:
    gpu = {"resources": {"limits": {"nvidia.com/gpu": 4}, "requests": {"cpu": "500m"}}, "nodes": 2}
    trainer = {"image": "x", "command": ["python"], **gpu}
    needs = estimate.build_forecast(spec_of(3, trainer=trainer), "digits", None)
    assert needs.at_most == 6
    assert (needs.held["nvidia.com/gpu"], needs.held["cpu"]) == (24, 3)


def test_a_site_has_its_own_room_for_pods() -> None:
    given = sites.with_a_site(trainer={"resources": {"limits": {"nvidia.com/gpu": 4}}})
    needs = estimate.build_forecast(
        TrainingSpec.model_validate({"rounds": 3, **given}), "digits", None
    )
    assert needs.pods == {Role.PREPARE: 1, Role.TRAIN: 3, Role.AGGREGATE: 3}
    assert needs.per_round_resources["nvidia.com/gpu"] == 4


@pytest.mark.parametrize(
    ("text", "amount"),
    [("100m", "0.1"), ("1.5Gi", str(1.5 * 2**30)), ("2k", "2000"), ("2e3", "2000"), (8, "8")],
)
def test_quantities_are_those_of_kubernetes(text: str | int, amount: str) -> None:
    assert float(parse_quantity(text)) == float(amount)


@pytest.mark.parametrize("strategy", ["FedAvg", "FedAdam"])
def test_an_aggregation_counts_updates_and_not_the_server_state(strategy: str) -> None:
    spec = spec_of(3, rounds=3, strategy={"name": strategy})
    model = file_sizes.from_count(1000)
    needs = estimate.build_forecast(spec, "digits", model)
    updates = sum(
        file_sizes.update_bytes(model, spec, p) + file_sizes.RECEIPT_BYTES
        for p in spec.participants
    )
    assert needs.folded == updates


def test_jobs_are_counted_with_those_that_are_over_and_kept_for_two_rounds() -> None:
    cluster, most = a_cluster(3, rounds=5), 0
    while not cluster.training.status.terminal:
        cluster.succeed_all()
        most = max(most, len(cluster.jobs))
    # The operator creates a round's first Jobs before it deletes old finished Jobs.
    assert estimate.build_forecast(cluster.training.spec, "digits", None).jobs == most + 3


def test_an_unknown_model_leaves_bytes_unknown_and_pods_exact() -> None:
    needs = estimate.build_forecast(spec_of(3), "digits", None)
    assert needs.moved is None
    assert needs.peak is None
    assert needs.total == 2 + 3 * (3 + 1)
    known = estimate.build_forecast(spec_of(3), "digits", file_sizes.from_count(1000))
    assert known.pods == needs.pods
    assert known.model_bytes is not None


@pytest.mark.parametrize(("build", "jobs"), [(with_classifier, 2), (with_recipe, 0)])
def test_a_recipe_with_labels_needs_a_job_to_add_up_each_evaluation(build, jobs):
    recipe = build(data={"files": ["train.*"], "holdOut": 0.1})
    spec = TrainingSpec.model_validate(a_spec(3) | recipe | {"rounds": 2, "evaluation": {}})
    assert estimate.build_forecast(spec, "notes", None).pods.get(Role.SCORE, 0) == jobs


def test_resident_pods_count_as_trainers_even_if_they_begin_with_an_evaluation() -> None:
    evaluation = {"by": "Participants", "baselines": ["Initial"]}
    spec = spec_of(3, rounds=4, pods="Resident", evaluation=evaluation)
    pods = estimate.build_forecast(spec, "digits", None).pods
    assert (pods[Role.TRAIN], pods[Role.EVALUATE]) == (3, 0)


@pytest.mark.parametrize(
    "changes",
    [
        {"aggregation": {"shards": 3}},
        {"pods": "Resident", "evaluation": {"baselines": ["Alone"]}},
    ],
)
def test_gpus_are_counted_when_most_are_in_use(changes: dict[str, Any]) -> None:
    trainer = {"image": "x", "command": ["python"], "resources": {"limits": {"nvidia.com/gpu": 4}}}
    needs = estimate.build_forecast(spec_of(2, trainer=trainer, **changes), "digits", None)
    assert needs.held["nvidia.com/gpu"] == 8
