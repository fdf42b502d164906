"""Compares the answers of `fedtrain predict` with Transformers' `generate`, in time and memory.

    python -m benchmarks.predict --data FOLDER [speed] [memory]

The folder has banking77/test.csv and medquad/ghr.jsonl.gz. `predict` gets a LoRA adapter, and
`generate` the merged model. Both run on one thread in the same dtype, and their CPU times include
loading the model but not importing the libraries. The adapter is random and small, so the answers
are about those of the base model.
"""

import argparse
import contextlib
import csv
import gzip
import json
import multiprocessing
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import peft
import torch
import transformers

from benchmarks import page
from fedtrain.files import hub_download
from fedtrain.files.adapter_config import BASE_CONFIG_FILE
from fedtrain.recipes.prediction import program
from fedtrain.recipes.training.loading import has_fast_bf16

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
QUESTIONS = 33
"""As many as each of three participants answers in an evaluation that `init` has written."""


def save_models(folder: Path) -> None:
    base, _ = hub_download.fetch(MODEL, None, None, early=False)
    torch.manual_seed(0)
    plain = transformers.AutoModelForCausalLM.from_pretrained(base, dtype=torch.float32)
    config = peft.LoraConfig(r=8, target_modules="all-linear", task_type="CAUSAL_LM")
    model: Any = peft.get_peft_model(plain, config)
    for name, parameter in model.named_parameters():
        if "lora_B" in name:
            torch.nn.init.normal_(parameter, std=0.001)
    model.save_pretrained(folder / "adapter")
    shutil.copy(base / "config.json", folder / "adapter" / BASE_CONFIG_FILE)
    model.merge_and_unload().save_pretrained(folder / "merged")
    for name in ("adapter", "merged"):
        transformers.AutoTokenizer.from_pretrained(base).save_pretrained(folder / name)


def run_predict(folder: Path, prompts: Sequence[str], limit: int) -> list[str]:
    file, answers = folder / "prompts.csv", folder / "answers.csv"
    with file.open("w", newline="") as out:
        csv.writer(out).writerows([text] for text in ("text", *prompts))
    flags = "--text=text", f"--max-new-tokens={limit}", "--max-length=4096", "--system-prompt="
    with answers.open("w") as out, contextlib.redirect_stdout(out):
        if program.main([str(folder / "adapter"), str(file), *flags]):
            sys.exit(1)
    with answers.open(newline="", encoding="utf-8-sig") as lines:
        return [row["prediction"] for row in csv.DictReader(lines)]


def run_generate(folder: Path, prompts: Sequence[str], limit: int, size: int) -> list[str]:
    merged, dtype = folder / "merged", torch.bfloat16 if has_fast_bf16() else torch.float32
    tokenizer: Any = transformers.AutoTokenizer.from_pretrained(merged, padding_side="left")
    model: Any = transformers.AutoModelForCausalLM.from_pretrained(merged, dtype=dtype)
    answers = []
    for start in range(0, len(prompts), size):
        chats = [[{"role": "user", "content": text}] for text in prompts[start : start + size]]
        inputs = tokenizer.apply_chat_template(
            chats, add_generation_prompt=True, padding=True, return_tensors="pt"
        )
        ids = model.generate(**inputs, max_new_tokens=limit, do_sample=False)
        new = ids[:, inputs["input_ids"].shape[1] :]
        answers += tokenizer.batch_decode(new, skip_special_tokens=True)
    return [answer.strip() for answer in answers]


def measure_time(work: Callable[[], list[str]]) -> tuple[float, list[str]]:
    began = time.process_time()
    answers = work()
    return time.process_time() - began, answers


def compare(folder: Path, prompts: Sequence[str], limit: int, sizes: Sequence[int]) -> str:
    ours, answers = measure_time(partial(run_predict, folder, prompts, limit))
    theirs = {
        size: measure_time(partial(run_generate, folder, prompts, limit, size)) for size in sizes
    }
    best, expected = min(theirs.values())
    same = sum(one == other for one, other in zip(answers, expected, strict=True))
    times = ", ".join(f"{seconds:.1f} s for {size}" for size, (seconds, _) in theirs.items())
    return (
        f"{len(prompts)} answers of up to {limit} tokens: predict {ours:.1f} s, generate {times} "
        f"in a batch; ratio {ours / best:.2f}, and {same} equal answers"
    )


def measure_memory(folder: Path, prompts: Sequence[str], limit: int) -> str:
    """The peak never falls, so each call needs a new process."""
    torch.set_num_threads(1)
    run_predict(folder, prompts, limit)
    # `ru_maxrss` would count the parent's peak too.
    status = Path("/proc/self/status").read_text()
    peak = int(status.partition("VmHWM:")[2].split()[0]) / 1024
    return f"{len(prompts)} answers of up to {limit} tokens: a peak of {peak:,.0f} MiB"


def read_prompts(data: Path) -> tuple[list[str], list[str]]:
    """Customers' requests, and medical questions."""
    with (data / "banking77/test.csv").open(newline="") as file:
        requests = [row["text"] for row in csv.DictReader(file)]
    with gzip.open(data / "medquad/ghr.jsonl.gz", "rt") as lines:
        questions = list(dict.fromkeys(json.loads(line)["question"] for line in lines))
    return requests[::4], questions[::7]


def main(folder: Path) -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--data", type=Path, required=True, metavar="FOLDER")
    parser.add_argument("parts", nargs="*", default=["speed", "memory"])
    options = parser.parse_args()
    requests, questions = read_prompts(options.data)
    torch.set_num_threads(1)
    print(page.machine(), "bfloat16" if has_fast_bf16() else "float32")
    save_models(folder)
    if "speed" in options.parts:
        print(compare(folder, requests[:64], 4, (16, 32, 64)), flush=True)
        print(compare(folder, questions[:QUESTIONS], 256, (17, QUESTIONS)), flush=True)
    if "memory" in options.parts:
        notes = [" ".join(requests[start:][:200])[:8600] for start in range(0, 300, 50)]
        cases = [(questions[:QUESTIONS], 256), (questions[: 10 * QUESTIONS], 256), (notes, 256)]
        spawn = multiprocessing.get_context("spawn")
        for prompts, limit in cases:
            with ProcessPoolExecutor(1, spawn) as pool:
                line = pool.submit(measure_memory, folder, prompts, limit).result()
            print(f"prompts of {max(map(len, prompts)):,} characters, {line}", flush=True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(Path(temporary))
