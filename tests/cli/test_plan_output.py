"""`fedtrain plan` counts spec.output, and compares it with its claim."""

import json

import pytest

from fedoperator.cli.commands.plan import disks, output
from fedoperator.cli.commands.plan.capacity import ClusterCapacity
from tests.support.planner import GIB, Planner

WEIGHTS, ADAPTER = 8.03e9, 41_943_040
MERGED = {"claimName": "models", "merge": True}
LORA = {"adapters": {"rank": 16}}


@pytest.fixture
def plan(tmp_path, capsys):
    return Planner(tmp_path, capsys)


@pytest.mark.parametrize(
    ("given", "size"),
    [
        (LORA | {"output": MERGED}, 4 * WEIGHTS),
        (LORA | {"output": MERGED, "recipe": {"quantization": "NF4"}}, 4 * WEIGHTS),
        (LORA | {"output": MERGED | {"dtype": "bf16"}}, 2 * WEIGHTS),
        (LORA | {"output": {"claimName": "models"}}, 4 * ADAPTER),
        ({"output": {"claimName": "models", "dtype": "bf16"}}, 2 * WEIGHTS),
    ],
)
def test_the_size_of_a_recipes_output_follows_from_the_config(plan, given, size):
    told = json.loads(plan.run("-o", "json", **given)[1])
    assert told["output"]["size"] == pytest.approx(size, rel=1e-3)


def test_the_plan_has_a_line_only_for_an_output(plan):
    line = "\noutput      29.91 GiB on the claim models, including the base model\n"
    assert line in plan.run(output=MERGED, **LORA)[1]
    assert "\noutput " not in plan.run(**LORA)[1]


def test_the_adapters_size_is_never_given_for_the_merged_model(plan):
    said = plan.run("--parameters", "40M", config=None, output=MERGED, **LORA)[1]
    assert "\noutput      size unknown; pass --claim base=FOLDER" in said


def test_a_scripts_adapter_is_merged_into_its_base_model(plan):
    script = {"image": "x", "command": ["train"]}
    said = plan.run("--parameters", "40M", output=MERGED, trainer=script, has_recipe=False)[1]
    assert "\noutput      29.91 GiB on the claim models" in said


def check(requested=None, capacity=None, provisioner="ebs.csi.aws.com", size=int(29.9 * GIB)):
    claims = {}
    if requested is not None:
        status = {"capacity": {"storage": capacity}} if capacity else {}
        claims["models"] = {
            "spec": {"resources": {"requests": {"storage": requested}}},
            "status": status,
        }
    layout = disks.Layout(claims=claims, provisioners={None: provisioner})
    planned = output.OutputPlan(claim="models", includes_base=True, size=size, problem=None)
    cluster = ClusterCapacity(claims=frozenset(claims), layout=layout)
    return list(output.check_claim(planned, cluster))


def test_a_missing_claim_is_reported_with_the_size_that_is_enough():
    assert check() == [
        "the claim models does not exist (output.claimName); create it with 32Gi or more"
    ]
    assert check("32Gi") == []
    assert check(size=None) == ["the claim models does not exist (output.claimName); create it"]


@pytest.mark.parametrize(
    ("claim", "is_short"),
    [
        ({"requested": "2Gi"}, True),
        ({"requested": "30Gi"}, True),  # The file system takes the rest.
        ({"requested": "2Gi", "capacity": "1Ti"}, False),
        ({"requested": "1Ti", "capacity": "2Gi"}, True),
        ({"requested": "2Gi", "provisioner": "efs.csi.aws.com"}, False),
        ({"requested": "2Gi", "size": None}, False),
    ],
)
def test_a_claim_is_judged_by_the_size_of_its_volume(claim, is_short):
    assert ["enlarge it to 32Gi" in message for message in check(**claim)] == [True] * is_short


def test_claims_that_the_user_may_not_list_are_not_reported():
    planned = output.OutputPlan(claim="models", includes_base=True, size=GIB, problem=None)
    assert list(output.check_claim(planned, ClusterCapacity())) == []
