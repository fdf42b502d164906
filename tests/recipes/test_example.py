"""The showcase, examples/02-lora-llm, with its pretrained model."""

import json
import os
import runpy
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.support.docs import DOCS, ROOT, blocks

EXAMPLE = Path("examples/02-lora-llm")


def test_the_tutorial_shows_the_file_of_the_example():
    title, text = next(blocks(DOCS / "tutorial" / "finetune.md", "yaml"))
    assert (ROOT / title).read_text() == text


@pytest.mark.thorough
@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # of simple-icd-10-cm
def test_no_hospital_trains_on_a_category_that_is_tested():
    example = runpy.run_path(str(ROOT / EXAMPLE / "prepare.py"))
    training, tests = example["choose_codes"]()
    assert len(tests) == 120
    for hospital, codes in training.items():
        assert not {code[:3] for code in codes} & {code[:3] for code in tests}
        own = sum(code[0] in example["HOSPITALS"][hospital] for code in codes)
        assert 0.8 < own / len(codes) < 0.95


def measure_loss(root, recipe):
    """The loss of the exported model on north's test records, as Transformers computes it."""
    import transformers

    from fedtrain.recipes.data import DataOptions
    from fedtrain.recipes.training.batches import pad_records
    from tests.support.recipes.records import prepare

    tokenizer = transformers.AutoTokenizer.from_pretrained(root / "runs/specialties-model")
    model = transformers.AutoModelForCausalLM.from_pretrained(root / "runs/specialties-model")
    options = DataOptions(files=("test.jsonl",), columns=recipe["data"]["columns"])
    folder, prompt = root / "runs/diagnoses/data/north", recipe["systemPrompt"]
    records, _ = prepare(folder, options, tokenizer, root / "tokens", prompt)
    batch = pad_records(records[index] for index in range(len(records)))
    return model.requires_grad_(False)(**batch).loss.item()


@pytest.mark.processes
@pytest.mark.release  # downloads a model, and takes two minutes
def test_make_finetune_exports_a_model_with_the_reported_loss(tmp_path):
    """A short version: one hospital, one round, and one test record of each specialty. The tests'
    environment replaces .venv, so that make installs nothing."""
    for name in ("Makefile", "constraints.txt", "operator", "pyproject.toml", "trainer"):
        (tmp_path / name).symlink_to(ROOT / name)
    (tmp_path / ".venv").mkdir()
    for name in ("bin", "lib", "pyvenv.cfg"):
        (tmp_path / ".venv" / name).symlink_to(Path(sys.prefix) / name)
    (tmp_path / ".venv" / "ready").touch()
    (tmp_path / ".venv" / "finetune").touch()
    example = shutil.copytree(ROOT / EXAMPLE, tmp_path / EXAMPLE)
    shutil.copy(ROOT / "examples/waiting.py", example.parent)
    prepare = (example / "prepare.py").read_text()
    (example / "prepare.py").write_text(prepare.replace("SPECIALTY = 20", "SPECIALTY = 1"))
    document = yaml.safe_load((example / "federation.yaml").read_text())
    spec = document["spec"]
    spec |= {"rounds": 1, "participants": spec["participants"][:1]}
    spec["evaluation"] = {"baselines": ["Initial"]}
    spec["recipe"] |= {"steps": 5, "batchSize": 2, "learningRate": 0.002}
    (example / "federation.yaml").write_text(yaml.safe_dump(document))

    ended = subprocess.run(
        ["make", "finetune", "CLAIMS=--claim north=runs/diagnoses/data/north"],
        cwd=tmp_path,
        env=os.environ | {"MAKEFLAGS": ""},
        capture_output=True,
        text=True,
        timeout=900,
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr

    status = yaml.safe_load((tmp_path / "runs/specialties/status.yaml").read_text())
    mean = status["baselines"]["mean"]
    assert mean["together"]["loss"] < mean["initial"]["loss"] / 2
    # On a processor with bfloat16, the recipe evaluates in it, and the export is float32.
    assert measure_loss(tmp_path, spec["recipe"]) == pytest.approx(mean["together"]["loss"], 0.03)
    answers = (tmp_path / "runs/diagnoses/answers.jsonl").read_text().splitlines()
    assert [bool(json.loads(line)["prediction"]) for line in answers] == [True] * 6
    assert status["base"]["commit"] in (tmp_path / "runs/specialties-model/README.md").read_text()
