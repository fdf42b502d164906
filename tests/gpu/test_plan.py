"""The memory that `fedtrain plan` expects is what the recipe takes on a simulated GPU."""

import re

import pytest
import yaml

from benchmarks.gpu_memory.measure import measure_peak
from benchmarks.gpu_memory.rows import ROWS, Row, describe_model
from fedoperator.api.training import TrainingSpec
from fedoperator.forecast.gpu_fit import MARGIN, describe_setup
from tests.support.kubectl import ROOT

pytestmark = [pytest.mark.gpu, pytest.mark.release]

LLAMA = describe_model("llama", 64000, 2048, 8192, 3, 16, num_key_value_heads=4)


def test_the_estimate_is_near_the_simulated_peak() -> None:
    # Weights, a block's activations and the loss each take a good part of this row's memory, so it
    # also fails if the recipe stops checkpointing activations or computing its loss in pieces.
    row = Row(
        title="a small Llama",
        config=LLAMA,
        recipe={"maxLength": 2048, "microBatchSize": 4, "gradientCheckpointing": True},
        records=4,
    )
    assert row.estimate_peak() == pytest.approx(measure_peak(row).allocated, rel=MARGIN)


@pytest.mark.parametrize(("card", "tokens"), [(7400, 4096), (5400, 2048), (3800, None)])
def test_plan_knows_on_which_cards_activations_are_kept(card: int, tokens: int | None) -> None:
    config = LLAMA | {"num_hidden_layers": 8}
    row = Row(title="a small Llama", config=config, recipe={"maxLength": 2048}, card=card)
    kept, peak = row.plan_keeping(), measure_peak(row)
    assert (kept and kept.max_length) == tokens
    assert peak.keeps_activations == (kept is not None)
    if kept:
        assert row.estimate_peak() == pytest.approx(peak.allocated, rel=MARGIN)


@pytest.mark.parametrize(
    ("name", "page"),
    [("qlora-8b", "how-to/large-models.md"), ("lora-70b", "reference/hardware.md")],
)
def test_the_benchmark_measures_the_manifests_of_the_guide(name: str, page: str) -> None:
    guide = (ROOT / "docs" / page).read_text()
    (manifest,) = re.findall(rf'(?s)```yaml title="{name}.yaml"\n(.*?)```', guide)
    specs = TrainingSpec.model_validate(yaml.safe_load(manifest)["spec"]), ROWS[name].build_spec()
    documented, measured = (describe_setup(spec, spec.participants[0]) for spec in specs)
    assert measured == documented


PAIR = {"vocab_size": 32128, "d_model": 1024, "decoder_start_token_id": 0}
T5 = PAIR | {"model_type": "t5", "d_ff": 2816, "num_heads": 16, "num_layers": 3}
# The simulation does not compute the buckets, so their table must be too large to be computed too.
T5 |= {"relative_attention_num_buckets": 512, "relative_attention_max_distance": 1024}
FLAN = T5 | {"feed_forward_proj": "gated-gelu"}
BART = PAIR | {"model_type": "bart", "max_position_embeddings": 1024}
for part in ("encoder", "decoder"):
    BART |= {f"{part}_layers": 3, f"{part}_ffn_dim": 4096, f"{part}_attention_heads": 16}


@pytest.mark.parametrize(
    ("config", "lora", "fields"),
    [
        (FLAN, True, {}),
        (FLAN, True, {"gradientCheckpointing": True}),
        (FLAN, False, {"fsdp": True, "gradientCheckpointing": True}),
        (T5, False, {"keepActivations": True}),
        (BART, True, {"keepActivations": True}),
    ],
)
def test_the_estimate_counts_both_encoder_and_decoder(config, lora, fields) -> None:
    row = Row(
        title=config["model_type"],
        config=config,
        recipe={"maxLength": 1024, "microBatchSize": 8, **fields},
        lora=lora,
        gpus=2 if "fsdp" in fields else 1,
        records=8,
        tokens=1000,
    )
    assert row.estimate_peak() == pytest.approx(measure_peak(row).allocated, rel=MARGIN)
