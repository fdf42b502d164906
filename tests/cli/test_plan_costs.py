"""`fedtrain plan` tells a participant's disks and memory, and the share of time spent computing."""

import json

import pytest

from fedoperator.cli import main
from tests.support.planner import GIB, Planner, a_participant, with_gpus

WEIGHTS, ADAPTER = 8.03e9, 41_943_040
ALL_WEIGHTS = {
    "pods": "Resident",
    "weight": {"by": "Tokens"},
    "optimizerState": "Keep",
    "strategy": {"name": "DiLoCo"},
    "compression": {"codec": "Int4", "download": "Int4"},
    "trainer": with_gpus(8, image=f"x@sha256:{'0' * 64}"),
    "participants": [{"name": name, "site": name} for name in ("a", "b", "c", "d")],
    "exchange": {"claimName": "sites"},
    "quorum": {"deadline": "24h"},
    "recipe": {"fsdp": True, "duration": "1h"},
}
SPEEDS = ("--line", "1Gbit", "--disk", "3GB/s")


@pytest.fixture
def plan(tmp_path, capsys):
    return Planner(tmp_path, capsys)


def read(plan, *options, **spec):
    output = plan.run("-o", "json", *options, **spec)[1]
    assert output.startswith("{"), output
    return json.loads(output)


def test_the_disks_follow_from_the_config_of_the_base_model(plan):
    site = read(plan, "--data-size", "50GB", **ALL_WEIGHTS)["site"]
    # `benchmarks.large_round` measures these bytes for each weight.
    assert site["scratch"] == pytest.approx(36 * WEIGHTS, rel=0.01)
    assert site["models"] == pytest.approx(8.5 * WEIGHTS, rel=0.01)
    assert site["token_cache"] == 100e9
    assert 8 * GIB < site["host_memory"] < site["checkpoint"] / 3


def test_only_the_adapter_is_exchanged_and_saved(plan):
    told = read(plan, adapters={"rank": 16})
    assert told["model_bytes"] == pytest.approx(4 * ADAPTER, rel=1e-4)
    assert told["site"]["checkpoint"] == pytest.approx(12 * ADAPTER, rel=1e-4)
    assert told["site"]["models"] is None
    assert told["remarks"] == []


def test_the_share_counts_every_stage_and_the_checkpoints(plan):
    time = read(plan, *SPEEDS, **ALL_WEIGHTS)["round"]
    assert time["idle"]["upload"] == pytest.approx(33.1, abs=0.1)
    assert time["checkpoint"] == pytest.approx(12 * WEIGHTS / 3e9, rel=0.01)
    assert time["checkpoints"] == 2  # after 50 times 32 seconds each
    lost = sum(time["idle"].values()) + 2 * time["checkpoint"]
    assert time["share"] == pytest.approx(3600 / (3600 + lost))


def test_the_length_for_95_percent_is_the_shortest(plan):
    def find_share(minutes):
        recipe = {"fsdp": True, "duration": f"{minutes}m"}
        return read(plan, *SPEEDS, **ALL_WEIGHTS | {"recipe": recipe})["round"]["share"]

    minutes = round(read(plan, *SPEEDS, **ALL_WEIGHTS)["round"]["needed"] / 60)
    assert find_share(minutes - 1) < 0.95 <= find_share(minutes)


def test_the_cores_that_it_suggests_make_the_aggregator_as_fast_as_its_volume(plan):
    cores = plan.run(*SPEEDS, **ALL_WEIGHTS)[1].partition("requests.cpu: ")[2].split()[0]
    larger = ALL_WEIGHTS | {"aggregation": {"resources": {"requests": {"cpu": int(cores)}}}}
    told = read(plan, *SPEEDS, **larger)
    moved = told["moved"]["read"]["aggregate"] + told["moved"]["written"]["aggregate"]
    assert told["round"]["idle"]["aggregate"] == pytest.approx(moved / 3e9)
    assert "requests.cpu" not in plan.run(*SPEEDS, **larger)[1]


def test_steps_take_as_long_as_their_tokens_need(plan):
    given = {"recipe": {"steps": 10, "batchSize": 4}, "adapters": {}}
    time = read(plan, "--tokens-per-second", "2k", **given)["round"]
    assert time["training"] == 10 * 4 * 2048 / 2000
    assert "start the pods" in time["idle"]
    assert "round" not in read(plan, **given)
    code, output = plan.run("--tokens-per-second", "2k", recipe={"epochs": 1})
    assert (code, "recipe.steps" in output) == (1, True)


def test_a_grace_period_that_is_too_short_for_a_checkpoint_gets_a_warning(plan):
    patient = a_participant("south", trainer={"terminationGracePeriodSeconds": 240})
    given = {"participants": [a_participant("north"), patient], "trainer": with_gpus(8)}
    (warning,) = read(plan, recipe={"fsdp": True}, **given)["remarks"]
    assert "north" in warning
    assert "south" not in warning
    assert warning.endswith("terminationGracePeriodSeconds to 240")


@pytest.mark.parametrize(
    "option",
    [("--disk", "3"), ("--disk", "3Gb/s"), ("--data-size", "0GB"), ("--tokens-per-second", "0")],
)
def test_a_value_without_a_clear_meaning_is_refused(plan, option, capsys):
    with pytest.raises(SystemExit):
        plan.run(*option)
    assert "use a value like" in capsys.readouterr().err


def test_validate_warns_that_a_duration_without_scratch_reshuffles(plan, capsys):
    bare = {"name": "south", "data": {"claimName": "south"}}
    participants = [a_participant("north"), bare]
    plan.run(recipe={"duration": "5m"}, weight={"by": "Tokens"}, participants=participants)
    assert main.main(["validate", str(plan.file)]) == 0
    (line,) = (s for s in "".join(capsys.readouterr()).splitlines() if "reshuffles" in s)
    assert "south" in line
    assert "north" not in line


def test_without_fsdp_one_rank_saves_and_each_loads_the_whole_model(plan):
    told = read(plan, *SPEEDS, **ALL_WEIGHTS | {"recipe": {"duration": "1h"}})
    assert told["round"]["checkpoint"] > 5 * 12 * WEIGHTS / 3e9
    assert told["site"]["host_memory"] > 8 * 4 * WEIGHTS


def test_a_recipe_on_cpus_is_planned_without_its_config(plan):
    given = {"config": None, "trainer": {"image": "x"}}
    code, output = plan.run("--claim", f"base={plan.folder}", **given)
    assert (code, "size unknown" in output) == (0, True)


def test_a_base_from_the_hub_must_fit_the_exchange_volume(plan):
    plan.run()  # writes the config
    given = {"adapters": {}, "exchange": {"size": "10Gi"}, "config": None}
    hub = {"base": {"hub": "org/big"}}
    assert plan.run("--model", str(plan.folder), **given)[0] == 0
    code, output = plan.run("--model", str(plan.folder), model=hub, **given)
    assert (code, "exchange.size" in output.partition("missing")[2]) == (3, True)


@pytest.mark.parametrize(("limit", "count"), [("16Gi", 1), ("64Gi", 0)])
def test_a_memory_limit_below_the_estimate_gets_a_warning(plan, limit, count):
    trainer = {"image": "x", "resources": {"limits": {"nvidia.com/gpu": 8, "memory": limit}}}
    remarks = read(plan, adapters={}, recipe={"fsdp": True}, trainer=trainer)["remarks"]
    assert sum("memory limit" in remark for remark in remarks) == count
