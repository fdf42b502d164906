"""Trains with `fedtrain run`, and times the recipe's loop beside Seq2SeqTrainer's."""

import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import yaml

from benchmarks.harness.loop_speed import compare_loops
from benchmarks.meqsum import pooled
from benchmarks.meqsum.task import (
    BATCH,
    FEDERATED_RATE,
    INSTRUCTION,
    MAX_LENGTH,
    MAX_NEW_TOKENS,
    RANK,
    SHARES,
    Task,
    share_out,
    write_pairs,
)


def train(task: Task, work: Path) -> dict[str, Any]:
    """Train, or continue to, and merge the result into `work`/model; return the status."""
    for split, pairs in (("train", task.train), ("test", task.test)):
        for name, own in share_out(pairs).items():
            write_pairs(work / name / f"{split}.jsonl", own)
    recipe = {
        "name": "SFT",
        "data": {"files": ["train.jsonl"], "testFiles": ["test.jsonl"]},
        "systemPrompt": INSTRUCTION,
        "maxLength": MAX_LENGTH,
        "maxNewTokens": MAX_NEW_TOKENS,
        "epochs": task.epochs / task.rounds,
        "batchSize": BATCH,
        "learningRate": FEDERATED_RATE,
        "schedule": "Linear",
    }
    spec = {
        "rounds": task.rounds,
        "pods": "Resident",
        "model": {"base": {"claimName": "base"}},
        "recipe": recipe,
        "adapters": {"rank": RANK},
        "evaluation": {"every": task.rounds, "baselines": ["Initial", "Alone"]},
        "participants": [{"name": name, "data": {"claimName": name}} for name in SHARES],
    }
    kind = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    manifest, out = work / "federation.yaml", work / "out"
    manifest.write_text(yaml.safe_dump(kind | {"metadata": {"name": "meqsum"}, "spec": spec}))
    claims = [f"--claim=base={task.base}", *(f"--claim={name}={work / name}" for name in SHARES)]
    shutil.rmtree(work / "model", ignore_errors=True)
    for words in (
        ["run", str(manifest), f"--out={out}", f"--jobs={len(SHARES)}", *claims],
        ["export", str(out), str(work / "model"), "--merge", f"--base={task.base}"],
    ):
        subprocess.run([sys.executable, "-m", "fedoperator.cli", *words], check=True, timeout=7200)
    return dict(yaml.safe_load((out / "status.yaml").read_text()))


def compare_speed(task: Task, work: Path) -> tuple[float, float]:
    """The records per processor second of the recipe and of the Trainer, on a tenth of them."""
    from fedtrain.recipes.sft.recipe import SFT
    from fedtrain.recipes.sft.settings import SFTSettings
    from fedtrain.recipes.training.context import TaskContext

    sample = task.train[::10]
    write_pairs(work / "train.jsonl", sample)
    words = ["--lora", "--files=train.*", f"--system-prompt={INSTRUCTION}"]
    settings = SFTSettings.parse(words, {"batchSize": BATCH, "maxLength": MAX_LENGTH})
    recipe = SFT(task.base, settings, TaskContext(), rank=RANK, bf16=False)
    return compare_loops(recipe, work, pooled.build_trainer(task.base, sample, 1, work))
