"""`spec.model.from` continues from a training that has succeeded with the same kind of model."""

import pytest

from fedoperator.api.privacy import Privacy
from fedoperator.api.training import Training
from fedoperator.forecast import dry_run
from fedoperator.resources import volumes
from fedoperator.rounds.model import continuation
from fedoperator.rounds.observed import Failure
from fedtrain.contract import ContinueTask, FetchTask, ParticipantTask, Role
from tests.support.rounds.resident_simulator import a_resident_cluster
from tests.support.rounds.simulator import a_cluster, a_training, sealed

FROM, HUB = {"from": "first"}, {"base": {"hub": "org/tiny"}}
RECIPE = {"name": "TextClassification", "data": {"files": ["*.csv"]}, "labels": ["yes", "no"]}
CLASSIFIER = {
    "model": HUB,
    "recipe": RECIPE,
    "adapters": {"aggregation": "FrozenA", "rank": 8},
    "trainer": {"image": "digits"},
}


def finish(**changes) -> Training:
    cluster = a_cluster(**{"participants": 2, "rounds": 1, "exchange": {"size": "1Gi"}} | changes)
    return cluster.run_to_end().training.replace(name="first")


def continue_from(earlier: Training, make=a_cluster, **changes):
    cluster = make(**{"participants": 2, "rounds": 1, "model": FROM} | changes)
    assert continuation.find_problem(cluster.training.spec, earlier) is None
    cluster.training = continuation.pin(cluster.training, earlier)
    return cluster


def find_workload(cluster, kind):
    (found,) = (one for one in cluster.workloads.values() if isinstance(one.task, kind))
    return found


@pytest.mark.parametrize("make", [a_cluster, a_resident_cluster])
@pytest.mark.parametrize("rest", [{}, {"init": {}}, {"claimName": "models", "path": "a"}])
def test_fedtrain_copies_the_final_model_from_the_earlier_claim(make, rest):
    earlier = finish()
    cluster = continue_from(earlier, make, model=FROM | rest).run_to_end()
    copy = find_workload(cluster, ContinueTask)
    assert cluster.training.status.phase == "Succeeded"
    assert [key for key in cluster.created if key.role is Role.INIT] == [copy.key]
    assert copy.task.digest == earlier.status.global_model.digest
    assert copy.task.source == f"/model/{earlier.status.global_model.path}".rpartition("/")[0]
    claim = {"claimName": "first-exchange", "readOnly": True}
    assert {"name": "model", "persistentVolumeClaim": claim} in volumes.build_volumes(copy)[0]
    assert [e.warning for e in cluster.events if e.reason == "ModelContinued"] == [False]


@pytest.mark.parametrize("aggregation", ["Factors", "FrozenA", "Product"])
def test_the_base_model_is_fetched_at_the_earlier_commit(aggregation):
    adapters = {"aggregation": aggregation}
    earlier = finish(model=HUB, adapters=adapters)
    cluster = continue_from(earlier, model=HUB | FROM, adapters=adapters).run_to_end()
    task, base = find_workload(cluster, FetchTask).task, earlier.status.base
    assert (task.revision, task.digest) == (base.commit, base.digest)
    assert find_workload(cluster, ContinueTask).task.base_model == base.digest


@pytest.mark.promise
def test_the_earlier_budget_is_recorded_and_sealing_may_begin_later():
    scratches = [{"name": name, "scratch": {"claimName": name}} for name in ("north", "south")]
    earlier = finish(participants=scratches, privacy={"budget": {"epsilon": 3, "delta": 1e-5}})
    status = continue_from(earlier, **sealed()).run_to_end().training.status
    assert status.phase == "Succeeded"
    assert status.earlier.privacy == "at most epsilon 3 for each person, with delta 1e-05"


def test_layers_that_stay_at_participants_start_again_with_a_warning():
    exchange = {"size": "1Gi", "exclude": ["head.*"]}
    cluster = continue_from(finish(exchange=exchange), exchange=exchange).run_to_end()
    assert [e.warning for e in cluster.events if e.reason == "ModelContinued"] == [True]


@pytest.fixture(scope="module")
def classifier() -> Training:
    return finish(**CLASSIFIER)


@pytest.mark.parametrize(
    ("changes", "field"),
    [
        (
            {"model": {"base": {"hub": "org/other"}}},
            "model.base.hub is org/other, but was org/tiny",
        ),
        ({"model": {"base": {"hub": "org/tiny", "revision": "v2"}}}, "model.base.revision is v2"),
        ({"model": {"base": {"claimName": "c", "digest": f"sha256:{'0' * 64}"}}}, "base.digest"),
        ({"model": FROM}, "model.base is not set, but was org/tiny"),
        ({"adapters": {"aggregation": "FrozenA", "rank": 4}}, "adapters.rank is 4, but was 8"),
        ({"adapters": {"aggregation": "Product", "rank": 8}}, "adapters.aggregation is Product"),
        ({"adapters": None}, "adapters.aggregation is not set"),
        ({"recipe": RECIPE | {"labels": ["yes", "maybe"]}}, "recipe.labels lacks no,"),
        ({"recipe": RECIPE | {"multiLabel": True}}, "recipe.multiLabel"),
        ({"recipe": RECIPE | {"loraAlpha": 3}}, "recipe.loraAlpha"),
        ({"recipe": RECIPE | {"loraLayers": 2}}, "recipe.loraLayers is 2, but was not set"),
        ({"recipe": RECIPE | {"targetModules": ["query"]}}, "recipe.targetModules"),
        ({"exchange": {"size": "1Gi", "exclude": ["head.*"]}}, "exchange.exclude"),
    ],
)
def test_another_kind_of_model_is_refused_with_the_field(classifier, changes, field):
    problem = continuation.find_problem(a_training(**CLASSIFIER | changes).spec, classifier)
    assert problem.reason == "EarlierModelMismatch"
    assert field in problem.message


@pytest.mark.parametrize(
    ("name", "classes"),
    [("TextClassification", "c b a"), ("TokenClassification", "O B-c I-c B-b I-b B-a I-a")],
)
def test_labels_may_be_added_in_any_order(name, classes):
    earlier = finish(**CLASSIFIER | {"recipe": RECIPE | {"name": name, "labels": ["a", "B"]}})
    changes = {"model": HUB | FROM, "recipe": RECIPE | {"name": name, "labels": ["c", "b", "a"]}}
    cluster = continue_from(earlier, **CLASSIFIER | changes).run_to_end()
    assert find_workload(cluster, ContinueTask).task.classes == classes.split()


def test_an_imported_head_keeps_its_order_because_its_rows_may_have_no_names(classifier):
    model = classifier.spec.model.replace(claim_name="weights", path="head")
    imported = classifier.replace(spec=classifier.spec.replace(model=model))
    spec = a_training(**CLASSIFIER | {"recipe": RECIPE | {"labels": ["no", "yes"]}}).spec
    assert "recipe.labels is" in continuation.find_problem(spec, imported).message


def test_only_a_rehearsal_continues_from_a_rehearsal(classifier):
    spec = classifier.spec.replace(privacy=Privacy.model_construct(rehearsal=True))
    rehearsal = classifier.replace(spec=spec)
    assert "was a rehearsal" in continuation.find_problem(classifier.spec, rehearsal).message
    assert continuation.find_problem(spec, rehearsal) is None


def test_settings_that_leave_the_model_alone_may_change(classifier):
    base = {"hub": "org/tiny", "revision": classifier.status.base.commit}
    recipe = RECIPE | {"labels": ["Yes", "no"], "learningRate": 0.5, "multiLabel": False}
    spec = a_training(5, **CLASSIFIER | {"recipe": recipe, "model": {"base": base}}).spec
    assert continuation.find_problem(spec, classifier) is None


@pytest.mark.parametrize(
    ("phase", "reason"),
    [("Failed", "EarlierTrainingFailed"), ("Suspended", "EarlierTrainingUnfinished")],
)
def test_only_a_training_that_has_succeeded_has_a_final_model(classifier, phase, reason):
    earlier = classifier.replace(status=classifier.status.replace(phase=phase))
    assert continuation.find_problem(classifier.spec, earlier).reason == reason


def test_a_script_that_builds_another_model_is_told_about_the_field():
    cluster = continue_from(finish()).in_round(1)
    cluster.fail(cluster.task("north"), Failure.CONTRACT, "SchemaMismatch")
    assert "spec.model.from continues first" in cluster.settle().participant("north", 1).message


def test_a_plan_counts_the_pods_of_a_continued_training():
    run = dry_run.simulate(a_training(model=FROM).spec, "second")
    assert (run.pods[0][Role.INIT], run.pods[3][Role.TRAIN]) == (1, 3)


def roll_back(number, **changes):
    first = a_cluster(participants=2, rounds=5, exchange={"size": "1Gi"}, **changes).run_to_end()
    record = next((one for one in first.rounds.values() if one.spec.round == number), None)
    second = a_cluster(participants=2, rounds=1, model={"from": f"first@{number}"})
    return second, first.training.replace(name="first"), record


@pytest.mark.parametrize("number", [0, 2, 5])
def test_a_round_after_the_name_chooses_the_model(number):
    cluster, earlier, record = roll_back(number, keep={"last": 6})
    assert continuation.find_problem(cluster.training.spec, earlier, record) is None
    assert dry_run.pin_stand_in(cluster.training).status.earlier.model.round == number
    cluster.training = continuation.pin(cluster.training, earlier, record=record)
    task = find_workload(cluster.run_to_end(), ContinueTask).task
    assert task.source.endswith(record.status.global_model.folder)
    assert cluster.training.status.phase == "Succeeded"


@pytest.mark.parametrize(
    ("number", "changes", "kept"),
    [(2, {}, "3, 4, 5"), (6, {}, "3, 4, 5"), (3, {"history": 2}, "4, 5")],
)
def test_a_round_that_is_gone_is_refused_with_those_that_are_kept(number, changes, kept):
    cluster, earlier, record = roll_back(number, **changes)
    problem = continuation.find_problem(cluster.training.spec, earlier, record)
    assert problem.reason == "EarlierTrainingMissing"
    assert problem.message.endswith(f"kept {kept}")


def test_factors_continue_a_product_only_with_the_scale_that_it_has_stored():
    earlier = finish(**CLASSIFIER | {"adapters": {"aggregation": "Product"}})

    def find_problem(**recipe):
        changes = {"adapters": {"aggregation": "Factors"}, "recipe": RECIPE | recipe}
        return continuation.find_problem(a_training(**CLASSIFIER | changes).spec, earlier)

    assert find_problem(loraAlpha=8) is None
    assert "recipe.loraAlpha is not set, but was 8" in find_problem().message


@pytest.mark.parametrize("more", [{}, {"participants": 4, "selection": {"fraction": 0.5}}])
def test_a_second_training_has_its_own_seed_unless_it_has_started_without(more):
    def list_seeds(cluster):
        tasks = (one.task for one in cluster.run_to_end().workloads.values())
        return {task.seed for task in tasks if isinstance(task, ParticipantTask)}

    earlier = finish(seed=7)
    (seed,) = list_seeds(continue_from(earlier, seed=7, **more))
    assert seed != 7
    assert list_seeds(continue_from(earlier, seed=8, **more)) != {seed}
    started = continue_from(earlier, seed=7, **more)
    status = started.training.status
    stored = status.replace(earlier=status.earlier.replace(seed=None))
    started.training = started.training.replace(status=stored)
    assert list_seeds(started) == {7}
