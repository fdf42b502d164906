"""Times the generation of `make run` at one hospital, beside the generator of version 0.7.0.

    python -m benchmarks.generation

The model and the prompts are the example's. Its adapter takes the example's steps on the pooled
records, because a trained model gives shorter answers. Times are processor times on one thread.
"""

import csv
import random
import runpy
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, cast

import torch
import yaml

from benchmarks import page
from benchmarks.beside_release import EXAMPLE, ROOT
from fedtrain.files import hub_download
from fedtrain.recipes.data import IGNORED
from fedtrain.recipes.sft.questions import Prompt
from fedtrain.recipes.sft.recipe import SFT
from fedtrain.recipes.sft.scorer import AnswerScorer
from fedtrain.recipes.sft.settings import SFTSettings
from fedtrain.recipes.training.context import TaskContext
from fedtrain.recipes.training.runner import ModelRunner

RELEASE, TESTS = "86c4ab0e", 20


def load_released_generator(folder: Path) -> Any:
    command = ["git", "show", f"{RELEASE}:trainer/fedtrain/recipes/sft/generation.py"]
    file = folder / "released.py"
    file.write_bytes(subprocess.check_output(command, cwd=ROOT, timeout=60))
    return runpy.run_path(str(file))["Generator"]


def load_recipe(spec: dict[str, Any]) -> SFT:
    base, _ = hub_download.fetch(spec["model"]["base"]["hub"], None, None, early=False)
    fields = spec["recipe"]
    words = ["--lora", f"--lora-layers={fields['loraLayers']}"]
    words += [f"--system-prompt={fields['systemPrompt']}"]
    words += [f"--max-new-tokens={fields['maxNewTokens']}"]
    settings = SFTSettings.parse(words, {})
    return SFT(base, settings, TaskContext(), rank=spec["adapters"]["rank"], bf16=False)


def read_pairs(recipe: SFT, table: Path) -> list[tuple[list[int], list[int]]]:
    """The tokens of each prompt and of its answer."""
    tokenizer, pairs = recipe.tokenizer, []
    system = {"role": "system", "content": recipe.settings.system_prompt}
    for row in csv.DictReader(table.read_text().splitlines()):
        chat = [system, {"role": "user", "content": row["diagnosis"]}]
        prompt = tokenizer.apply_chat_template(chat, add_generation_prompt=True)["input_ids"]
        pairs.append((prompt, tokenizer.encode(row["specialty"] + tokenizer.eos_token)))
    return pairs


def compare(recipe: SFT, released: Any, prompts: list[list[int]]) -> tuple[float, float, int]:
    """The release's seconds, today's, and the number of equal answers."""
    scorer = cast(AnswerScorer, recipe.scorer)
    began = time.process_time()
    expected = released.generate(prompts, tokens=4096)
    between = time.process_time()
    found = scorer.generate([Prompt(tuple(ids), ()) for ids in prompts], tokens=4096, size=None)
    equal = sum(one == other for one, other in zip(found, expected, strict=True))
    return between - began, time.process_time() - between, equal


def main(folder: Path) -> None:
    torch.set_num_threads(1)
    torch.manual_seed(0)
    prepare = [sys.executable, f"{EXAMPLE}/prepare.py", str(folder), f"--tests-each={TESTS}"]
    subprocess.run(prepare, cwd=ROOT, check=True, timeout=300)
    spec = yaml.safe_load((ROOT / EXAMPLE / "federation.yaml").read_text())["spec"]
    recipe, fields = load_recipe(spec), spec["recipe"]
    runner, model = ModelRunner(recipe), recipe.model
    if runner.device.type != "cpu":
        sys.exit("this benchmark measures the CPU; set CUDA_VISIBLE_DEVICES=''")
    recipe.objective.may_mix_rows = True
    released = load_released_generator(folder)(model, fields["maxNewTokens"], stops_early=True)
    prompts = [prompt for prompt, _ in read_pairs(recipe, folder / "test.csv")[:TESTS]]
    records = [
        {"input_ids": prompt + answer, "labels": [IGNORED] * len(prompt) + answer}
        for prompt, answer in read_pairs(recipe, folder / "train.csv")
    ]
    optimizer = torch.optim.AdamW(model.parameters(), fields["learningRate"])
    rng, rows = random.Random(0), []
    print(page.machine())
    for number in range(spec["rounds"] + 1):
        model.train()
        for _ in range(fields["steps"] if number else 0):
            batch = recipe.objective.collate(rng.sample(records, fields["batchSize"]))
            torch.autograd.backward(runner.sum_losses(model, batch))
            optimizer.step()
            optimizer.zero_grad()
        if number % spec["evaluation"]["every"] == 0:
            model.eval()
            rows.append(compare(recipe, released, prompts))
            report(f"round {number}", rows[-1:])
    report("all", rows)


def report(title: str, rows: list[tuple[float, float, int]]) -> None:
    before, now, equal = map(sum, zip(*rows, strict=True))
    times = f"{now:.1f} s against {before:.1f} s of {RELEASE}, or {now / before:.2f}"
    print(f"{title}: {times}; {equal} of {TESTS * len(rows)} answers are equal", flush=True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(Path(temporary))
