"""The estimate of spec.output matches the files that its Job writes."""

import json
from pathlib import Path

import pytest

from fedoperator.api.training import TrainingSpec
from fedoperator.cli.commands.plan import model_size
from fedoperator.forecast.model_shape import read_shape
from fedoperator.forecast.output_size import estimate_output
from fedtrain import contract
from fedtrain.output import writer
from tests.support.models.adapters import a_training
from tests.support.models.checkpoints import a_checkpoint, adapt, train
from tests.support.planner import a_participant

__all__ = ["a_training"]  # a fixture

pytestmark = pytest.mark.thorough


def a_llama(*, is_tied):
    """It is wide enough that norms and headers are under 1%, and it is stored in 16 bits."""
    import transformers

    sizes = {"hidden_size": 128, "intermediate_size": 256, "num_attention_heads": 2}
    config = transformers.LlamaConfig(
        vocab_size=1000, num_hidden_layers=1, tie_word_embeddings=is_tied, **sizes
    )
    return transformers.LlamaForCausalLM(config).bfloat16()


def a_spec(recipe, **more):
    return TrainingSpec.model_validate(
        {
            "rounds": 1,
            "model": {"base": {"claimName": "base"}},
            "recipe": {"name": "SFT", "data": {"files": ["train.jsonl"]}, **recipe},
            "participants": [a_participant("north")],
            "exchange": {"size": "1Gi"},
            **more,
        }
    )


def write(folder: Path, base: Path, out: Path, *, merge=False, dtype="fp32") -> None:
    digest = json.loads((folder / contract.MANIFEST_FILE).read_text())["digest"]
    task = contract.OutputTask(
        training="notes",
        uid="1a2b",
        round=0,
        attempt=1,
        claim="models",
        model=contract.ModelRef(path=folder.name, digest=digest),
        path=out.name,
        merge=merge,
        dtype=dtype,
        card=contract.TrainingFacts(name="notes"),
    )
    writer.write_output(task, folder.parent, out.parent, str(base))


def measure_weights(folder: Path) -> int:
    return sum(file.stat().st_size for file in folder.rglob("*.safetensors"))


@pytest.mark.parametrize(("has_adapter", "is_tied"), [(True, True), (True, False), (False, True)])
def test_the_estimate_is_within_a_percent_of_the_written_weights(
    a_training, tmp_path, monkeypatch, has_adapter, is_tied
):
    from transformers import AutoModelForCausalLM

    base = a_checkpoint(tmp_path / "base", a_llama(is_tied=is_tied))
    monkeypatch.setenv(contract.BASE_ENV, str(base))
    trained = adapt(base, r=16) if has_adapter else AutoModelForCausalLM.from_pretrained(base)
    folder = train(a_training(), trained, tmp_path)
    shape = read_shape(json.loads((base / "config.json").read_text()))
    adapters = {"adapters": {"rank": 16}} if has_adapter else {}
    for merge in (False, True):
        for dtype in ("fp32", "bf16"):
            out = tmp_path / f"{merge}-{dtype}"
            write(folder, base, out, merge=merge, dtype=dtype)
            output = {"claimName": "models", "merge": merge, "dtype": dtype}
            spec = a_spec({}, output=output, **adapters)
            estimate = estimate_output(spec, model_size.read(folder, spec), shape)
            assert estimate == pytest.approx(measure_weights(out), rel=0.01), output


@pytest.mark.parametrize("dtype", ["float32", "bfloat16"])
def test_a_frozen_base_model_counts_as_it_is_stored(a_training, tmp_path, dtype):
    import numpy as np
    import torch
    import transformers

    from fedtrain.files import frozen_head

    sizes = {"hidden_size": 256, "intermediate_size": 512, "num_attention_heads": 2}
    config = transformers.BertConfig(vocab_size=1000, num_hidden_layers=1, **sizes)
    base = a_checkpoint(tmp_path / "base", transformers.BertModel(config).to(getattr(torch, dtype)))
    stored = json.loads((base / "config.json").read_text())
    shapes = {"center": (256,), "linear.weight": (2, 256), "linear.bias": (2,)}
    head = {name: np.ones(shape, np.float32) for name, shape in shapes.items()}
    texts = frozen_head.describe(stored | {"id2label": {"0": "no", "1": "yes"}}, 16, "w0")
    folder = a_training().begin(head, files=texts)
    out = tmp_path / "out"
    write(folder, base, out)
    recipe = {"name": "TextClassification", "freezeBase": True, "labels": ["no", "yes"]}
    spec = a_spec(recipe, output={"claimName": "models"})
    estimate = estimate_output(spec, None, read_shape(stored))
    assert estimate == pytest.approx(measure_weights(out), rel=0.01)
