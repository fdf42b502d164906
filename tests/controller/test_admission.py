"""The operator pins the chart's defaults at the start, and blocks what the chart forbids."""

import pytest

from fedoperator.api.pod_defaults import PodDefaults
from tests.support.controller.harness import a_training

pytestmark = pytest.mark.apiserver


async def upgrade(harness, **values) -> None:
    harness.defaults = PodDefaults(**values)
    harness.restart()
    await harness.settle()


async def test_a_recipe_waits_for_an_image_and_keeps_the_one_it_started_with(harness):
    recipe = {"name": "TextClassification", "labels": ["a", "b"], "data": {"files": ["a.csv"]}}
    training = a_training(["north"], recipe=recipe, model={"base": {"claimName": "base"}})
    training["spec"]["participants"][0]["data"] = {"claimName": "north"}
    del training["spec"]["trainer"]
    await harness.apply(training)
    await harness.settle()
    status = await harness.status()
    assert (status["reason"], await harness.jobs()) == ("NoImage", {})
    assert "trainingPods.recipesImage" in status["message"]

    await upgrade(harness, recipes_image="recipes:1", security_assigned_by="Platform")
    await upgrade(
        harness,
        recipes_image="recipes:2",
        security_assigned_by="Platform",
        node_selector={"pool": "new"},
    )
    await harness.succeed_all()
    await harness.settle()
    status = await harness.status()
    assert (status["recipesImage"], status["controllerImage"]) == ("recipes:1", "ctl:1")
    pod = (await harness.jobs())["digits-init-0-north-1"]["spec"]["template"]["spec"]
    assert (pod["containers"][0]["image"], pod["nodeSelector"]) == ("recipes:1", {"pool": "new"})
    assert "runAsUser" not in pod["securityContext"]
    assert (await harness.training())["spec"]["trainer"] == {}


async def test_an_account_gets_pods_only_while_the_chart_lists_it(harness):
    training = a_training()
    training["spec"]["trainer"]["serviceAccountName"] = "buckets"
    await harness.apply(training)
    await harness.settle()
    status = await harness.status()
    assert (status["phase"], status["reason"], await harness.jobs()) == (
        "Blocked",
        "NotAllowed",
        {},
    )

    await upgrade(harness, allowed={"serviceAccounts": ["buckets"]})
    await harness.succeed_all()
    await harness.settle()
    pod = (await harness.jobs())["digits-init-0-north-1"]["spec"]["template"]["spec"]
    assert pod["serviceAccountName"] == "buckets"

    await upgrade(harness)
    for suspend, reason in ((True, "Suspended"), (False, "NotAllowed")):
        await harness.edit(suspend=suspend)
        await harness.settle()
        assert (await harness.status())["reason"] == reason
        jobs = (await harness.jobs()).items()
        left = [name for name, job in jobs if "deletionTimestamp" not in job["metadata"]]
        assert left == ["digits-prepare-0-1"]


async def test_a_quota_that_wants_limits_names_the_settings_and_the_chart_gives_them(harness):
    await harness.apply(a_training())
    await harness.settle()
    ((name, job),) = (await harness.jobs()).items()
    await harness.warn(
        job, "FailedCreate", "failed quota: all: must specify limits.memory for: prepare"
    )
    harness.advance_time(minutes=1)
    await harness.settle()
    message = (await harness.status())["message"]
    assert "spec.aggregation.resources" in message
    assert "trainingPods.aggregationResources" in message

    resources = {"limits": {"memory": "1Gi"}}
    await harness.delete("jobs", name)
    await upgrade(harness, aggregation_resources=resources, read_only_root_filesystem=True)
    await harness.succeed_all()
    await harness.settle()
    trainer, own = (
        job["spec"]["template"]["spec"]["containers"][0] for job in (await harness.jobs()).values()
    )
    assert (own["resources"], trainer["resources"]) == (resources, {})
    assert trainer["securityContext"]["readOnlyRootFilesystem"]


async def test_even_an_invalid_edit_of_a_finished_training_is_observed(harness):
    await harness.apply(a_training(["north"], rounds=1))
    await harness.settle()
    while await harness.succeed_all():
        await harness.settle()
    for generation, claim in ((2, "models"), (3, "digits-exchange")):
        await harness.edit(output={"claimName": claim})
        await harness.settle()
        status = await harness.status()
        assert (status["phase"], status["observedGeneration"]) == ("Succeeded", generation)
        assert {one["observedGeneration"] for one in status["conditions"]} == {generation}
    assert [reason for reason, _ in await harness.events()].count("EditIgnored") == 2
