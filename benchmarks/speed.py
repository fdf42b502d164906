"""Times the same LoRA fine-tuning with fedtrain, Flower and FLARE, from the command to the adapter.

    python -m benchmarks.speed --data FOLDER --work FOLDER

The records are MTS-Dialog's conversations between doctors and patients, each with a section of a
clinical note (Ben Abacha, Yim, Fan and Lin, 2023, CC BY 4.0). --data is the folder Main-Dataset of
github.com/abachaa/MTS-Dialog.

If you interrupt the command, run it again to measure the remaining systems. The peers need
python3.14. It also needs root and iproute2, because the systems run in a network namespace that has
only the loopback interface. Ray, which Flower's simulation uses, would otherwise query the metadata
services of cloud providers.
"""

import argparse
import datetime
import json
import os
import shutil
import signal
import sys
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from pathlib import Path

import transformers
from huggingface_hub import snapshot_download

from benchmarks import page, programs
from benchmarks.federations import environments
from benchmarks.federations.fine_tuning import systems
from benchmarks.federations.fine_tuning.plan import (
    FILE,
    Plan,
    measure_loss,
    read_records,
    write_data,
)
from fedtrain.files.hub_connection import call_hub
from fedtrain.recipes.training.loading import has_fast_bf16

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
PACKAGES = ("torch", "transformers", "peft", "trl")


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    cost: systems.Cost
    loss: float


def download_model(folder: Path) -> None:
    patterns = ["*.json", "*.safetensors"]
    call_hub(lambda: snapshot_download(MODEL, local_dir=folder, allow_patterns=patterns))


def measure(system: str, plan: Plan, work: Path) -> Result:
    """Run a system, unless `work` has its result."""
    folder, file = work / system, work / f"{system}.json"
    if not file.exists():
        shutil.rmtree(folder, ignore_errors=True)
        print(f"{system}: running in {folder}", file=sys.stderr, flush=True)
        page.wait_for_quiet(30)
        cost = systems.measure(system, plan, folder)
        result = Result(cost=cost, loss=measure_loss(plan, folder / systems.ADAPTER))
        file.write_text(json.dumps(asdict(result)))
    stored = json.loads(file.read_text())
    return Result(cost=systems.Cost(**stored["cost"]), loss=stored["loss"])


def format_table(results: Mapping[str, Result]) -> str:
    rows = [
        "| | Total | In steps | Outside steps | Tokens | Memory | Held-out loss |",
        "|---|---|---|---|---|---|---|",
    ]
    for name, result in results.items():
        total, in_steps = result.cost.total, result.cost.in_steps
        times = f"{total:.0f} s | {in_steps:.0f} s | {total - in_steps:.0f} s"
        memory = f"{result.cost.memory / 2**30:.1f} GiB"
        rows.append(f"| {name} | {times} | {result.cost.tokens:,} | {memory} | {result.loss:.3f} |")
    return "\n".join(rows)


def compare_with_peers(results: Mapping[str, Result]) -> list[str]:
    """A sentence about fedtrain's default settings, if they and both peers were measured."""
    if not results.keys() >= {systems.DEFAULT, *systems.PEERS}:
        return []
    peer = min(systems.PEERS, key=lambda name: results[name].cost.total)
    share = results[systems.DEFAULT].cost.total / results[peer].cost.total
    return [f"With its default pods, fedtrain took {share:.2f} of the time of {peer}."]


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--data", type=Path, required=True, metavar="FOLDER", help=f"has {FILE}")
    add("--work", type=Path, required=True, metavar="FOLDER", help="keeps the data and the runs")
    add("--rounds", type=int, default=4)
    add("--steps", type=int, default=2, help="in each round")
    add("--float32", action="store_true", help="compute in float32 although the CPU has bfloat16")
    add("--system", action="append", choices=systems.SYSTEMS, help="measure only these")
    options = parser.parse_args()
    if not (options.data / FILE).exists():
        parser.error(f"--data: {options.data} has no {FILE}")
    # Exit normally at SIGTERM, so that the systems' processes are stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    base = options.work.resolve() / "base"
    bf16 = has_fast_bf16() and not options.float32
    dtype = "bfloat16" if bf16 else "float32"
    # No plan reuses another's results.
    work = base.with_name(f"dialogues-{options.rounds}x{options.steps}-{dtype}")
    os.environ["CUDA_VISIBLE_DEVICES"] = ""
    lengths = {"rounds": options.rounds, "steps": options.steps}
    plan = Plan(base=str(base), data=str(work / "data"), bf16=bf16, **lengths)
    programs.require("ip")
    download_model(base)
    records = read_records(options.data, transformers.AutoTokenizer.from_pretrained(base))
    try:
        write_data(plan, records)
    except ValueError as error:
        parser.error(f"{error}; lower --rounds or --steps")
    environments.warm_up(
        ours="fedoperator.cli.main, fedtrain.recipes.sft.recipe, fedtrain.recipes.script",
        theirs="flwr, nvflare.client.hf, trl.trainer.sft_trainer",
    )
    environments.leave_network()
    began, today = page.machine(), datetime.datetime.now(datetime.UTC).date()
    chosen = options.system or systems.SYSTEMS
    results = {name: measure(name, plan, work) for name in chosen}
    versions = page.versions(PACKAGES)
    versions += f", Flower {environments.version('flwr')}, FLARE {environments.version('nvflare')}"
    initial = f"Before training, the loss is {measure_loss(plan, None):.3f}."
    initial += f" All systems computed in {dtype}."
    heading = [f"# LoRA fine-tuning, {plan.rounds} rounds of {plan.steps} steps, {today}", began]
    paragraphs = [*heading, versions, format_table(results), *compare_with_peers(results), initial]
    page.write(f"{today}-speed-{dtype}.md", paragraphs)


if __name__ == "__main__":
    main()
