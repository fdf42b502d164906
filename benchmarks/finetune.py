"""Measures the recipe's speed beside TRL and a release, and its share of training time.

    python -m benchmarks.finetune speed     # three minutes on one core
    python -m benchmarks.finetune rounds    # four minutes on two cores
    python -m benchmarks.finetune task      # two minutes on one core
    python -m benchmarks.finetune example   # `make run`, and the release's `make finetune`

The first two train a LoRA adapter of rank 8 for SmolLM2-135M-Instruct, on conversations in which
the user names a diagnosis of ICD-10-CM and the assistant its chapter.
"""

import argparse
import datetime
import json
import os
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import yaml

from benchmarks import beside_release, page, quick_start

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
PACKAGES = ("torch", "transformers", "peft", "trl")
RECORDS, TURNS = 16, 3
ROUNDS, PARTICIPANTS = 3, ("north", "south")

Conversation = list[dict[str, str]]
Contestant = tuple[Callable[[], float], int]
"""A function that trains for an epoch and returns its CPU seconds, and the tokens of an epoch."""


def draw_conversations(count: int, seed: int) -> list[Conversation]:
    import simple_icd_10_cm as icd

    codes = [code for code in icd.get_all_codes() if icd.is_subcategory(code)]
    return [
        [
            {"role": "user", "content": icd.get_description(code)},
            {"role": "assistant", "content": icd.get_description(icd.get_ancestors(code)[-1])},
        ]
        for code in random.Random(seed).sample(codes, count)
    ]


def write_records(folder: Path, count: int, seed: int) -> list[Conversation]:
    conversations = draw_conversations(count, seed)
    folder.mkdir()
    lines = (json.dumps({"messages": messages}) + "\n" for messages in conversations)
    (folder / "train.jsonl").write_text("".join(lines))
    return conversations


def load_recipe(base: Path) -> tuple[Any, Any, bool]:
    """The recipe with its model, its default settings, and whether it computes in bfloat16."""
    from fedtrain.recipes.sft.recipe import SFT
    from fedtrain.recipes.training.loading import has_fast_bf16
    from fedtrain.recipes.training.settings import parse_arguments, read_tuning

    args, tuning = parse_arguments("SFT", ["--files=*"]), read_tuning("SFT", {}, lora=True)
    return SFT(base, args, tuning, rank=8, bf16=has_fast_bf16()), tuning, has_fast_bf16()


def build_recipe(base: Path, work: Path, *, packing: bool) -> Contestant:
    from fedtrain import rounds
    from fedtrain.recipes.data import DataOptions, prepare
    from fedtrain.recipes.training.ordinary import OrdinaryLoop
    from fedtrain.recipes.training.runner import ModelRunner

    recipe, tuning, bf16 = load_recipe(base)
    options = DataOptions(files=("train.*",))
    records, _ = prepare(work / "data", options, recipe.create_encoder(options), work / "cache")
    loop = OrdinaryLoop(ModelRunner(recipe, bf16=bf16, packing=packing))

    def train() -> float:
        start = time.process_time()
        for rnd in rounds(recipe.model, optimizer=loop.optimizer):
            loop.train_round(rnd, records, tuning)
        return time.process_time() - start

    return train, sum(len(records[index]["input_ids"]) for index in range(len(records)))


def build_trl(base: Path, work: Path, conversations: list[Conversation]) -> Contestant:
    """TRL's trainer with the recipe's model and settings, which learns only the answers."""
    import datasets
    import transformers
    import trl

    class Stopwatch(transformers.TrainerCallback):
        seconds = 0.0

        def on_train_begin(self, *_: Any, **__: Any) -> None:
            self.seconds = -time.process_time()

        def on_train_end(self, *_: Any, **__: Any) -> None:
            self.seconds += time.process_time()

    recipe, tuning, bf16 = load_recipe(base)
    args = trl.SFTConfig(
        str(work / "trl"),
        num_train_epochs=1,
        per_device_train_batch_size=tuning.batch_size,
        learning_rate=tuning.learning_rate,
        gradient_checkpointing=False,  # TRL's default is slower
        bf16=bf16,
        use_cpu=True,
        save_strategy="no",
        report_to=[],
        disable_tqdm=True,
    )
    rows = [{"prompt": messages[:1], "completion": messages[1:]} for messages in conversations]
    data = datasets.Dataset.from_list(rows)
    trainer = trl.SFTTrainer(
        recipe.model, args, train_dataset=data, processing_class=recipe.tokenizer
    )
    trainer.add_callback(watch := Stopwatch())

    def train() -> float:
        trainer.train()
        return watch.seconds

    return train, sum(map(len, trainer.train_dataset["input_ids"]))


def measure_speed(work: Path) -> list[str]:
    os.environ |= {"HF_HUB_DISABLE_TELEMETRY": "1", "CUDA_VISIBLE_DEVICES": ""}
    import huggingface_hub
    import torch

    from fedtrain.recipes.training.loading import has_fast_bf16

    torch.set_num_threads(1)  # threads that wait for each other would count as work
    base = Path(
        huggingface_hub.snapshot_download(MODEL, allow_patterns=["*.json", "*.safetensors"])
    )
    conversations = write_records(work / "data", RECORDS, seed=0)
    contestants = {
        "recipe": build_recipe(base, work, packing=False),
        "recipe with `packing`": build_recipe(base, work, packing=True),
        "TRL": build_trl(base, work, conversations),
    }
    seconds = dict.fromkeys(contestants, 0.0)
    for _ in range(TURNS):
        for name, (train, _) in contestants.items():
            seconds[name] += train()
    tokens = {name: TURNS * count for name, (_, count) in contestants.items()}
    speeds = {name: tokens[name] / seconds[name] for name in contestants}
    rows = [
        f"| {name} | {tokens[name]} | {speed:.1f} | {speed / speeds['TRL']:.2f} |"
        for name, speed in speeds.items()
    ]
    return [
        f"The trainers take turns in one process with one thread. Each makes {TURNS} passes over "
        f"the same {RECORDS} conversations, in batches of 8 and in "
        f"{'bfloat16' if has_fast_bf16() else 'float32'}, and learns only the assistant's turns. "
        "TRL's `SFTTrainer` runs without its default gradient checkpointing. The time is the "
        "processor time of the training loop, and padding does not count as tokens.",
        "\n".join(["| | tokens | tokens per second | ratio to TRL |", "|---|---|---|---|", *rows]),
    ]


def measure_rounds(work: Path) -> list[str]:
    spec = {
        "rounds": ROUNDS,
        "pods": "Resident",
        "model": {"base": {"hub": MODEL}},
        "recipe": {"name": "SFT", "data": {"files": ["train.*"]}, "duration": "1m", "batchSize": 4},
        "adapters": {"aggregation": "Product", "rank": 8},
        "weight": {"by": "Tokens"},
        "participants": [{"name": name, "data": {"claimName": name}} for name in PARTICIPANTS],
    }
    kind = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    document = kind | {"metadata": {"name": "finetune"}, "spec": spec}
    (work / "federation.yaml").write_text(yaml.safe_dump(document))
    command = [sys.executable, "-m", "fedoperator.cli", "run", str(work / "federation.yaml")]
    command += ["--out", str(work / "out"), "--jobs", str(len(PARTICIPANTS))]
    for seed, name in enumerate(PARTICIPANTS):
        write_records(work / name, 500, seed)
        command += ["--claim", f"{name}={work / name}"]
    subprocess.run(command, check=True, timeout=1800, env=os.environ | {"OMP_NUM_THREADS": "1"})

    found = [yaml.safe_load(file.read_text()) for file in (work / "out" / "rounds").glob("*.yaml")]
    statuses = {one["spec"]["round"]: one["status"] for one in found}
    ends = {n: datetime.datetime.fromisoformat(str(s["publishedAt"])) for n, s in statuses.items()}
    rows = []
    for number in range(1, ROUNDS + 1):
        whole = (ends[number] - ends[number - 1]).total_seconds()
        trained = [one["seconds"] for one in statuses[number]["participants"]]
        shown = ", ".join(f"{seconds:.1f}" for seconds in trained)
        share = sum(trained) / len(trained) / whole
        rows.append(f"| {number} | {whole:.1f} | {shown} | {100 * share:.1f} % |")
    head = "| round | seconds | of which each participant trains | mean share |"
    return [
        f"`fedtrain run` with {len(PARTICIPANTS)} participants of one thread each, `pods: "
        "Resident`, `duration: 1m`, batches of 4, and no evaluation. A round lasts from one global "
        "model to the next, in wall time. A participant trains from having the global model until "
        "it submits its update; in round 1, that includes tokenizing its records.",
        "\n".join([head, "|---|---|---|---|", *rows]),
    ]


def main() -> None:
    parts = {
        "speed": ("The recipe beside TRL", measure_speed),
        "rounds": ("The recipe's share of training time", measure_rounds),
        "task": ("A short task beside a release", beside_release.measure_task),
        "example": ("`make run` beside a release", quick_start.measure),
    }
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("part", choices=parts)
    part = parser.parse_args().part
    title, measure = parts[part]
    model = beside_release.ENCODER if part == "task" else f"{MODEL} with LoRA of rank 8"
    began, today = page.machine(), datetime.datetime.now(datetime.UTC).date()
    with tempfile.TemporaryDirectory() as work:
        paragraphs = measure(Path(work))
    page.write(
        f"{today}-finetune-{part}.md",
        [
            f"# {title}, {today}",
            f"`python -m benchmarks.finetune {part}`: {model}.",
            f"{began}\n\n{page.versions(PACKAGES)}",
            *paragraphs,
        ],
    )


if __name__ == "__main__":
    main()
