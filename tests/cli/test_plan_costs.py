"""`fedtrain plan` tells a participant's disks and memory, and the share of time spent computing."""

import json
import re
from decimal import Decimal

import pytest

from benchmarks.gpu_memory.rows import LLAMA_8B
from fedoperator.api.training import TrainingSpec
from fedoperator.cli import main
from fedoperator.cli.commands.plan import costs
from tests.support import docs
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


def test_a_served_trainings_scratch_also_holds_the_base_and_the_copies(plan):
    served, mounted = (
        read(plan, adapters={"rank": 16}, exchange={"size": "30Gi"} | access)["site"]["scratch"]
        for access in ({}, {"access": "Mounted"})
    )
    assert served - mounted == pytest.approx(2 * WEIGHTS + 12 * ADAPTER, rel=1e-3)


def test_only_participants_without_scratch_count_for_the_temporary_disks(plan):
    bare = [{"name": name, "data": {"claimName": name}} for name in ("south", "west")]
    spec = {"adapters": {"rank": 16}, "participants": [a_participant("north"), *bare]}
    spec["exchange"] = {"size": "30Gi", "access": "Served"}
    site = read(plan, **spec)["site"]
    assert site["disks"] == 2
    assert 2 * WEIGHTS < site["disk"] < 3 * WEIGHTS
    assert "for each participant without scratch" in plan.run(**spec)[1]


def test_the_share_counts_every_stage_and_the_checkpoints(plan):
    time = read(plan, *SPEEDS, **ALL_WEIGHTS)["round"]
    assert time["idle"]["upload"] == pytest.approx(33.1, abs=0.1)
    assert time["checkpoint"] == pytest.approx(12 * WEIGHTS / 3e9, rel=0.01)
    assert time["checkpoints"] == 2  # after 50 times 32 seconds each
    lost = sum(time["idle"].values()) + 2 * time["checkpoint"]
    assert time["share"] == pytest.approx(3600 / (3600 + lost))


@pytest.mark.parametrize("head_start", [False, True])
def test_the_length_for_95_percent_is_the_shortest(plan, head_start):
    def time_round(minutes):
        recipe = {"fsdp": True, "duration": f"{minutes}m", "headStart": head_start}
        return read(plan, *SPEEDS, **ALL_WEIGHTS | {"recipe": recipe})["round"]

    minutes = round(time_round(60)["needed"] / 60)
    assert time_round(minutes - 1)["share"] < 0.95 <= time_round(minutes)["share"]


def with_aggregator(cores, shards=1, kind="requests"):
    return ALL_WEIGHTS | {"aggregation": {"resources": {kind: {"cpu": cores}}, "shards": shards}}


def read_suggestion(output):
    """The cores and the shards, where those that it does not name are None."""
    found = re.search(r"requests\.cpu: (\d+)(?: and aggregation\.shards: (\d+))?", output)
    return tuple(number and int(number) for number in found.groups()) if found else (None, None)


def test_an_aggregator_follows_amdahls_law_up_to_four_cores(plan):
    def time(*given):
        told = read(plan, "--disk", "1000GB/s", **with_aggregator(*given))
        return told["round"]["idle"]["aggregate"]

    one, two, four = time(1), time(2), time(4)
    assert one / 2 < two < one
    assert two - four == pytest.approx((one - two) / 2)
    assert time(8) == four
    assert time(4, 3) == pytest.approx(four / 3)
    assert time("500m", 1, "limits") == pytest.approx(2 * one)


@pytest.mark.parametrize(
    ("changed", "starts"),
    [({}, False), (with_aggregator(1, 2), True), ({"pods": "PerRound"}, True)],
)
def test_only_a_single_resident_aggregator_needs_no_new_pod(plan, changed, starts):
    stages = read(plan, *SPEEDS, **ALL_WEIGHTS | changed)["round"]["idle"]
    assert ("start the aggregator" in stages) == starts


def test_it_suggests_the_fewest_shards_that_are_as_fast_as_the_volume(plan):
    cores, shards = read_suggestion(plan.run(*SPEEDS, **ALL_WEIGHTS)[1])
    assert cores <= 4
    told = read(plan, *SPEEDS, **with_aggregator(cores, shards))
    moved = told["moved"]["read"]["aggregate"] + told["moved"]["written"]["aggregate"]
    assert told["round"]["idle"]["aggregate"] == pytest.approx(moved / 3e9)
    fewer = read(plan, *SPEEDS, **with_aggregator(4, shards - 1))
    assert fewer["round"]["idle"]["aggregate"] > moved / 3e9
    assert "requests.cpu" not in plan.run(*SPEEDS, **with_aggregator(cores, shards))[1]


@pytest.mark.parametrize(("pods", "has_shards"), [("Resident", False), ("PerRound", True)])
def test_it_suggests_shards_only_if_they_save_more_than_their_start(plan, pods, has_shards):
    smaller = LLAMA_8B | {"num_hidden_layers": 2, "vocab_size": 1024}
    output = plan.run(*SPEEDS, config=smaller, **ALL_WEIGHTS | {"pods": pods})[1]
    cores, shards = read_suggestion(output)
    assert cores is not None
    assert (shards is not None) == has_shards


def test_it_suggests_no_shards_for_sealed_updates(plan):
    privacy = {"roster": "ab" * 16, "keyHolders": ["a", "b", "c"]}
    given = {
        "privacy": privacy,
        "strategy": {"name": "DiLoCo", "normBound": 1},
        "weight": {"by": "Uniform"},
        "recipe": {"fsdp": True},
        "compression": {"download": "Int4"},
        "quorum": {"minimum": 4, "deadline": "24h"},
    }
    output = plan.run(*SPEEDS, **ALL_WEIGHTS | given)[1]
    assert read_suggestion(output) == (4, None), output


def with_head_start(duration):
    return with_aggregator(4) | {"recipe": {"fsdp": True, "duration": duration, "headStart": True}}


def test_with_a_head_start_only_saving_encoding_and_loading_block(plan):
    time = read(plan, *SPEEDS, **with_head_start("30m"))["round"]
    blocking = sum(time["idle"][name] for name in ("save the optimizer", "encode", "load"))
    assert time["checkpoints"] == 0  # the 27 minutes until the first one begin with the task
    assert time["share"] == pytest.approx(1800 / (1800 + blocking))


def test_a_head_start_ends_after_a_third_of_the_duration(plan):
    time = read(plan, *SPEEDS, **with_head_start("6m"))["round"]
    assert time["head_start"] == pytest.approx(120)
    whole = 360 + sum(time["idle"].values()) - time["head_start"]
    assert time["share"] == pytest.approx(360 / whole)


def test_a_head_start_at_sites_names_the_flag_of_their_agents(plan):
    in_cluster = {"participants": [a_participant("north")], "exchange": {"size": "1Ti"}}
    assert "--resident" in plan.run(**with_head_start("20m"))[1]
    assert "--resident" not in plan.run(**ALL_WEIGHTS)[1]
    assert "--resident" not in str(read(plan, **with_head_start("20m") | in_cluster))


def test_the_diloco_manifest_of_the_guide_computes_95_percent_of_the_time(tmp_path, capsys):
    docs.write_files(docs.DOCS / "reference/hardware.md", tmp_path)
    (tmp_path / "config.json").write_text(json.dumps(LLAMA_8B))
    options = ["--model", str(tmp_path / "config.json"), *SPEEDS, "-o", "json"]
    assert main.main(["plan", str(tmp_path / "diloco-8b.yaml"), *options]) == 0
    told = json.loads(capsys.readouterr().out)
    assert (told["rounds"], told["round"]["training"]) == (210, 20 * 60)
    assert told["round"]["share"] >= 0.95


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
    [
        ("--disk", "3"),
        ("--disk", "3Gb/s"),
        ("--data-size", "0GB"),
        ("--tokens-per-second", "0"),
        ("--records", "0"),
    ],
)
def test_a_value_without_a_clear_meaning_is_refused(plan, option, capsys):
    with pytest.raises(SystemExit):
        plan.run(*option)
    assert "use a value like" in capsys.readouterr().err


def test_validate_refuses_a_duration_without_scratch_only_for_a_cluster(plan, capsys):
    bare = {"name": "south", "data": {"claimName": "south"}}
    participants = [a_participant("north"), bare]
    plan.run(recipe={"duration": "5m"}, weight={"by": "Tokens"}, participants=participants)
    assert main.main(["validate", str(plan.file)]) == 0
    capsys.readouterr()
    assert main.main(["validate", "--cluster", str(plan.file)]) == 1
    (line,) = (s for s in "".join(capsys.readouterr()).splitlines() if "recipe.duration" in s)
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


GPU = {"nvidia.com/gpu": 1}


@pytest.mark.parametrize(
    ("resources", "lacking"),
    [
        ({"limits": GPU}, ["cpu and memory"]),
        ({"limits": GPU, "requests": {"cpu": 2}}, ["memory"]),
        ({"limits": GPU | {"memory": "64Gi"}}, ["cpu"]),
        ({"limits": GPU | {"cpu": 2, "memory": "64Gi"}, "requests": {"cpu": 0}}, ["cpu"]),
        ({"limits": GPU | {"memory": "64Gi"}, "requests": {"cpu": 2}}, []),
        ({"requests": {"cpu": 2}}, []),
    ],
)
def test_it_warns_of_gpus_without_cpu_or_memory(plan, resources, lacking):
    south = a_participant("south", trainer={"resources": resources})
    remarks = read(plan, adapters={}, participants=[a_participant("north"), south])["remarks"]
    warning = r"warning: the pods of south have GPUs but do not request (.*?),"
    assert [re.match(warning, remark)[1] for remark in remarks] == lacking


def test_a_limit_range_gives_requests_only_to_pods_in_its_cluster():
    spec = TrainingSpec.model_validate(
        {
            "rounds": 1,
            "trainer": {"image": "x", "command": ["train"], "resources": {"limits": GPU}},
            "participants": [{"name": "north"}, {"name": "south", "site": "south"}],
            "exchange": {"claimName": "sites"},
        }
    )
    defaults = {"requests.cpu": Decimal(1), "requests.memory": Decimal(GIB)}
    (warning,) = costs.warn_of_missing_requests(spec, defaults)
    assert "the pods of south have" in warning


@pytest.mark.parametrize(("pods", "when"), [("PerRound", "every round"), ("Resident", "restart")])
def test_it_says_what_the_lack_of_a_scratch_claim_costs(plan, pods, when):
    participants = [a_participant("north"), {"name": "south", "data": {"claimName": "south"}}]
    (warning,) = read(plan, adapters={}, pods=pods, participants=participants)["remarks"]
    assert "no scratch claim for south." in warning
    assert when in warning
