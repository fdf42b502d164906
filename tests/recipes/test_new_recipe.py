"""A recipe is a row and a folder: a copy of the source that gains only those can use it."""

import contextlib
import csv
import io
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import torch
import transformers
import yaml

from benchmarks.harness.coordinator import until
from fedoperator.protocol import keys
from fedoperator.runtime import local_commands, processes
from tests.support.docs import ROOT
from tests.support.recipes import preference
from tests.support.recipes.sft import a_model, a_tokenizer

pytestmark = [pytest.mark.processes, pytest.mark.real_python]

ROW = """
    "Preference": RecipeInfo(
        module="fedtrain.recipes.preference",
        purpose="teaches a language model to prefer the chosen answers in your files",
        columns=(("prompt", "chosen", "rejected"),),
        new_columns={"chosen": "Column with the better answer.", "rejected": "The worse one."},
        main_roles=("prompt", "chosen"),
        settings=_SHARED_SETTINGS,
        own_options={
            "beta": RecipeOption(
                "--beta",
                "number",
                5,
                description="How sharply the loss tells the answers apart. Default: 1.",
                default=1.0,
                bounds=(0, 10),
                request="It compares the answers with a beta of {}.",
                is_reported=True,
            ),
        },
        predicts_tokens=True,
        rows_together=2,
        learning_rates={"all": 1e-5, "lora": 1e-4},
        shared_noise_rates={"all": 1e-4, "lora": 1e-3},
    ),
"""
END_OF_ROWS = "\n}\n\nRECIPE_OPTIONS"
BETA = 0.25
# Sorted by their lengths, these rows would meet those of other records.
PAIRS = [
    {"prompt": f"w{5 + n} " * (1 + n % 3), "good": "w31 " * (1 + n), "rejected": "w30 " * (7 - n)}
    for n in range(7)
]


class Copy:
    """The source with the new recipe, and a folder to work in."""

    def __init__(self, folder):
        self.folder, ignore = folder, shutil.ignore_patterns("*.egg-info")
        for name in ("operator", "trainer"):
            shutil.copytree(ROOT / name, folder / name, ignore=ignore)
        package = folder / "trainer/fedtrain"
        shutil.copytree(Path(preference.__file__).parent, package / "recipes/preference")
        table = (package / "contract/recipes.py").read_text()
        assert table.count(END_OF_ROWS) == 1
        (package / "contract/recipes.py").write_text(table.replace(END_OF_ROWS, ROW + END_OF_ROWS))
        self.paths = f"{folder / 'operator'}{os.pathsep}{folder / 'trainer'}"
        a_model().save_pretrained(folder / "base")
        a_tokenizer().save_pretrained(folder / "base")
        (folder / "data").mkdir()
        (folder / "data/pairs.jsonl").write_text("".join(json.dumps(one) + "\n" for one in PAIRS))
        shutil.copy(folder / "data/pairs.jsonl", folder / "data/test.jsonl")

    @property
    def options(self):
        environment = os.environ | {"PYTHONPATH": self.paths}
        return {"cwd": self.folder, "env": environment, "text": True}

    def write(self, *others, recipe=None, **fields):
        data = {"files": ["pairs.jsonl"], "testFiles": ["test.jsonl"]}
        own = {"name": "Preference", "data": data | {"columns": {"chosen": "good"}}, "beta": BETA}
        spec = {
            "rounds": 1,
            "model": {"base": {"claimName": "base"}},
            "recipe": own | (recipe or {}),
        }
        spec["participants"] = [{"name": "north", "data": {"claimName": "data"}}]
        objects = [("FederatedTraining", "tiny", spec | fields), *others]
        documents = [
            {"apiVersion": "fedtrain.dev/v1alpha1", "kind": kind, "metadata": {"name": name}}
            | {"spec": content}
            for kind, name, content in objects
        ]
        (self.folder / "tiny.yaml").write_text(yaml.safe_dump_all(documents))

    def run(self, *words, code=0, **more):
        command = [sys.executable, "-m", "fedoperator.cli", *words]
        done = subprocess.run(command, capture_output=True, timeout=200, **self.options, **more)
        assert done.returncode == code, done.stdout + done.stderr
        return done

    def start(self, stack, *words):
        command = [sys.executable, "-m", "fedoperator.cli", *words]
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, **self.options)
        stack.callback(process.wait)
        stack.callback(process.kill)
        return process


@pytest.fixture(scope="module")
def copy(tmp_path_factory):
    return Copy(tmp_path_factory.mktemp("copy"))


def compute_margins(folder):
    """Each pair on its own, with Transformers alone."""
    model, tokenizer = transformers.AutoModelForCausalLM.from_pretrained(folder), a_tokenizer()

    def measure(prompt, answer):
        ids = torch.tensor([tokenizer.encode(prompt + answer)])
        labels = ids.masked_fill(torch.arange(ids.shape[1]) < len(prompt.split()), -100)
        return -model(ids, labels=labels).loss.item() * len(answer.split())

    margins = [measure(p["prompt"], p["good"]) - measure(p["prompt"], p["rejected"]) for p in PAIRS]
    return torch.tensor(margins)


@pytest.mark.release
def test_validate_knows_its_setting_and_columns(copy):
    copy.write()
    copy.run("validate", "tiny.yaml")
    for wrong, said in [
        ({"beta": 11}, "spec.recipe.beta"),
        ({"packing": True}, "Preference has no such setting"),
        ({"name": "SFT"}, "SFT has no such setting"),
    ]:
        copy.write(recipe=wrong)
        done = copy.run("validate", "tiny.yaml", code=1)
        assert said in done.stdout + done.stderr


@pytest.mark.release
def test_plan_prices_a_pair_as_two_rows_of_a_language_model(copy):
    sizes = {"hidden_size": 2048, "num_hidden_layers": 16, "num_attention_heads": 16}
    transformers.LlamaConfig(**sizes, vocab_size=128_000).save_pretrained(copy.folder / "large")

    def plan(records, **recipe):
        sizes = {"batchSize": records, "microBatchSize": records}
        trainer = {"resources": {"limits": {"nvidia.com/gpu": 1}}}
        copy.write(recipe=sizes | recipe, trainer=trainer)
        lines = copy.run("plan", "tiny.yaml", "--claim=base=large", "--gpu-memory=80GB").stdout
        return [line for line in lines.splitlines() if "GiB" in line]

    sft = {"name": "SFT", "beta": None, "data": {"files": ["a"]}}
    assert plan(2) == plan(4, **sft) != plan(2, **sft)


@pytest.mark.release
@pytest.mark.usefixtures("in_float32")
def test_it_trains_on_two_ranks_and_is_exported_and_predicts(copy):
    recipe = {"steps": 1, "batchSize": len(PAIRS), "microBatchSize": 3, "learningRate": 0.02}
    fields = {"trainer": {"processesPerNode": 2}, "evaluation": {"by": "Participants"}}
    copy.write(recipe=recipe, pods="Resident", **fields)
    copy.run("run", "tiny.yaml", "--out=out", "--claim=base=base", "--claim=data=data")
    rounds = [yaml.safe_load(file.read_text()) for file in copy.folder.glob("out/rounds/*.yaml")]
    (north,) = next(one for one in rounds if one["spec"]["round"] == 1)["status"]["participants"]
    before = compute_margins(copy.folder / "base")
    expected = -torch.nn.functional.logsigmoid(BETA * before).mean().item()
    assert north["metrics"]["loss"] == pytest.approx(expected, rel=1e-3)

    copy.run("export", "out", "model")
    card = (copy.folder / "model/README.md").read_text()
    assert f"beta {BETA}" in card
    assert "AutoModelForCausalLM" in card
    after = compute_margins(copy.folder / "model")
    assert after.mean() > before.mean()

    with (copy.folder / "new.csv").open("w") as file:
        csv.writer(file).writerows([PAIRS[0], *(pair.values() for pair in PAIRS)])
    done = copy.run("predict", "model", "new.csv")
    margins = [float(row["margin"]) for row in csv.DictReader(io.StringIO(done.stdout))]
    assert margins == pytest.approx(after.tolist(), abs=1e-3)
    accuracy = yaml.safe_load((copy.folder / "out/status.yaml").read_text())["metrics"]["accuracy"]
    assert f"accuracy {accuracy:.4g}" in done.stderr


@pytest.mark.release
def test_a_sites_owner_is_told_of_it_tries_it_and_consents(copy):
    key, url = keys.generate_key(), f"127.0.0.1:{local_commands.free_port()}"
    (copy.folder / "north").mkdir()
    (copy.folder / "north/key").write_text(key)
    site = ("FederatedSite", "north", {"keys": [keys.hash_key(key)]})
    fields = {"participants": [{"name": "north", "site": "north"}], "quorum": {"deadline": "1h"}}
    copy.write(site, recipe={"steps": 2}, **fields)
    with contextlib.ExitStack() as stack:
        for name in ("remote", "north"):
            stack.callback(processes.kill, str(copy.folder / name / "children"))
        words = ("tiny.yaml", "--out=remote", f"--listen={url}", "--claim=base=base")
        coordinator = copy.start(stack, "run", *words)
        copy.start(
            stack, "site", "run", f"http://{url}", "--name=north", "--scripts=data", "--out=north"
        )
        until((copy.folder / "north/consents/tiny.north.yaml").exists, 60)

        answers = ("tiny.north", "--out=north", "--data=data", "--base=base")
        trial = copy.run("site", "check", *answers, input="y\n").stdout
        assert "The chosen and the rejected answer" in trial
        request = " ".join(copy.run("consent", *answers, input="y\n").stdout.split())
        assert "It teaches a language model to prefer the chosen answers" in request
        assert f"It compares the answers with a beta of {BETA}" in request
        assert coordinator.wait(120) == 0

    asked = {"recipe": "Preference", "folder": "data", "patterns": ["pairs.jsonl"], "labels": []}
    asked |= {"columns": [["chosen", "better"]], "encoding": None}
    command = [sys.executable, "-m", "fedtrain.recipes.splitting.headers"]
    found = subprocess.check_output(command, input=json.dumps(asked), timeout=60, **copy.options)
    assert json.loads(found)["role"] == "chosen", "the owner's page finds the wrong column"
