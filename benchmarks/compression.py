"""Measures how much of a training's gain Int4 and Int2 keep, when used in both directions.

    python -m benchmarks.compression --work DIR    # continues a stopped run

Two trainings run through `fedtrain run` with resident pods: three participants fine-tune all
weights of a pretrained language model on different kinds of text, and four workers run the DiLoCo
example. The runs of a training differ only in spec.compression, so they see the same batches. The
gain is the initial model's held-out loss minus the final model's.
"""

import argparse
import datetime
import json
import shutil
import subprocess
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from benchmarks import diloco, page
from fedtrain.contract import MODEL_FILE, PATCH_FILE, PATCHES_FOLDER, UPDATE_FILE

CODECS = ("plain", "Int4", "Int2")
TEXTS = ("prose", "python", "cpp")
PACKAGES = ("torch", "transformers", "numpy")
LIMIT_SECONDS = 3600

Document = dict[str, Any]
Result = dict[str, float]
"""A run's `initial` (plain only) and `final` loss, its bytes per weight `up` and `down`, and its
`seconds`."""


def prepare_fine_tuning(work: Path, given: argparse.Namespace) -> Document:
    """Fetch the pretrained model, and return the training that fine-tunes it."""
    model = given.model
    if not Path(model).is_dir():
        from huggingface_hub import snapshot_download

        from fedtrain.files.hub_connection import call_hub

        files = ["*config.json", "tokenizer.json", "vocab.json", "merges.txt", "model*.safetensors"]
        model = call_hub(lambda: snapshot_download(model, allow_patterns=files))
    shutil.copy(Path(__file__).with_name("compression_trainer.py"), work)
    command = ["python", "compression_trainer.py", "--model", str(Path(model).absolute())]
    return {
        "apiVersion": "fedtrain.dev/v1alpha1",
        "kind": "FederatedTraining",
        "metadata": {"name": "fine-tuning"},
        "spec": {
            "rounds": given.rounds,
            "trainer": {"image": "none", "command": [*command, "--steps", str(given.steps)]},
            "participants": [{"name": n, "trainer": {"args": ["--text", n]}} for n in TEXTS],
            "exchange": {"size": "20Gi"},
        },
    }


def prepare_diloco(work: Path, given: argparse.Namespace) -> Document:
    """Pretrain the example's starting model, and return its training."""
    diloco.pretrain(work, given.diloco_start)
    return diloco.federation("DiLoCo", given.diloco_rounds, given.diloco_steps)


def configure(training: Document, codec: str) -> Document:
    """The training with `codec` in both directions. Only the plain run evaluates round 0."""
    spec = training["spec"]
    people = [{**one, "scratch": {"claimName": one["name"]}} for one in spec["participants"]]
    evaluation = {"by": people[0]["name"], "every": spec["rounds"]}
    spec = {**spec, "pods": "Resident", "participants": people, "evaluation": evaluation}
    if codec == "plain":
        evaluation["baselines"] = ["Initial"]
    else:
        spec["compression"] = {"codec": codec, "download": codec}
    return {**training, "spec": spec}


def measure(work: Path, name: str, training: Document) -> Result:
    """Run a training, unless the folder `work` has the result of the same one."""
    file, kept, out = work / f"{name}.yaml", work / f"{name}.json", work / f"out-{name}"
    text = yaml.safe_dump(training)
    if not kept.exists() or file.read_text() != text:
        print(f"{name} ...", file=sys.stderr, flush=True)
        kept.unlink(missing_ok=True)
        shutil.rmtree(out, ignore_errors=True)
        file.write_text(text)
        command = [sys.executable, "-m", "fedoperator.cli.main", "run", file.name, "--quiet"]
        command += ["--out", out.name, "--jobs", str(len(training["spec"]["participants"]))]
        began = time.monotonic()
        subprocess.run(command, cwd=work, check=True, timeout=LIMIT_SECONDS)
        kept.write_text(json.dumps({**read_result(out), "seconds": time.monotonic() - began}))
        shutil.rmtree(out)  # gigabytes of models and remainders
    result: Result = json.loads(kept.read_text())
    return result


def read_result(out: Path) -> Result:
    status = yaml.safe_load((out / "status.yaml").read_text())

    def largest(pattern: str) -> int:
        return max((file.stat().st_size for file in out.glob(f"exchange/*/{pattern}")), default=0)

    model = largest(f"global/*/*/{MODEL_FILE}")
    result = {
        "final": status["metrics"]["loss"],
        "up": 4 * largest(f"updates/*/*/*/{UPDATE_FILE}") / model,
        "down": 4 * (largest(f"{PATCHES_FOLDER}/*/{PATCH_FILE}") or model) / model,
    }
    if "baselines" in status:
        result["initial"] = status["baselines"]["mean"]["initial"]["loss"]
    return result


def table(results: Mapping[str, Result]) -> str:
    initial = results["plain"]["initial"]
    gain = initial - results["plain"]["final"]
    rows = [
        "| codec | bytes per weight, up | down | initial loss | final loss | gain kept | run |",
        "|---|---|---|---|---|---|---|",
    ]
    for codec, one in results.items():
        share = f"{100 * (initial - one['final']) / gain:.1f} %" if gain > 0 else "no gain"
        rows.append(
            f"| {codec} | {one['up']:.3f} | {one['down']:.3f} | {initial:.4f} | "
            f"{one['final']:.4f} | {share} | {one['seconds']:.0f} s |"
        )
    return "\n".join(rows)


TRAININGS = {"fine-tuning": prepare_fine_tuning, "diloco": prepare_diloco}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--work", type=Path, required=True, help="a folder for the runs")
    parser.add_argument("--only", choices=TRAININGS, help="run one of the two trainings")
    parser.add_argument("--model", default="distilbert/distilgpt2", help="a name or a folder")
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--steps", type=int, default=3, help="steps of 128 tokens in a round")
    parser.add_argument("--diloco-start", type=int, default=diloco.START_STEPS, help="shared steps")
    parser.add_argument("--diloco-rounds", type=int, default=6)
    parser.add_argument("--diloco-steps", type=int, default=50, help="steps in a round")
    given = parser.parse_args()
    work = given.work.absolute()
    work.mkdir(parents=True, exist_ok=True)
    today = datetime.datetime.now(datetime.UTC).date()
    paragraphs = [f"# Compression, {today}", page.machine(), page.versions(PACKAGES)]
    titles = {
        "fine-tuning": f"{given.model}, {given.rounds} rounds of {given.steps} steps",
        "diloco": f"DiLoCo, {given.diloco_rounds} rounds of {given.diloco_steps} steps",
    }
    for name in [given.only] if given.only else TRAININGS:
        training = TRAININGS[name](work, given)
        results = {one: measure(work, f"{name}-{one}", configure(training, one)) for one in CODECS}
        paragraphs += [f"## {titles[name]}", table(results)]
    page.write(f"{today}-compression.md", paragraphs)


if __name__ == "__main__":
    main()
