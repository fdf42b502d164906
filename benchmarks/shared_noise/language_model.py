"""Trains the SFT example with shared noise at epsilon 8, beside each hospital alone.

    python -m benchmarks.shared_noise.language_model --work FOLDER --time-one-round
    python -m benchmarks.shared_noise.language_model --work FOLDER

If you interrupt it, run the same command again to resume.
"""

import argparse
import datetime
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import yaml

from benchmarks import page
from benchmarks.shared_noise.runs import open_roster, read_status, run_training
from fedoperator.api.round_status import RoundStatus
from fedoperator.verdicts import gain, gain_text
from fedoperator.verdicts.measured import Measured

EXAMPLE = Path(__file__).parents[2] / "examples" / "02-lora-llm"
HOSPITALS = ("north", "south", "west")
ALONE_EPOCHS = 3
_TIMEOUT = 24 * 3600


def read_example(name: str, args: argparse.Namespace) -> dict[str, Any]:
    spec: dict[str, Any] = yaml.safe_load((EXAMPLE / name).read_text())["spec"]
    return spec | ({"model": {"base": {"claimName": "base"}}} if args.base else {})


def run(name: str, spec: dict[str, Any], args: argparse.Namespace, *options: str) -> Path:
    claims = {one["name"]: args.data / one["name"] for one in spec["participants"]}
    claims |= {"base": args.base} if args.base else {}
    if "evaluation" in spec:  # All hospitals have the same test records.
        spec["evaluation"] = {
            "evaluator": {"name": "registry", "data": {"claimName": "registry"}},
            "every": min(20, spec["rounds"]),
        }
        claims["registry"] = args.data / HOSPITALS[0]
    words = [*options, *(f"--claim={claim}={folder}" for claim, folder in claims.items())]
    return run_training(args.work, name, spec, words, timeout=_TIMEOUT)


def train_together(args: argparse.Namespace) -> Path:
    """Each choice of settings has its own folder, so one never resumes another."""
    spec, keys = read_example("shared.yaml", args), args.work / "keys"
    spec["rounds"] = 1 if args.time_one_round else args.rounds
    spec["recipe"] |= {"loraLayers": args.layers, "cachePrefix": True}
    roster = open_roster(keys, HOSPITALS)
    spec["privacy"] |= {"sampleRate": args.sample_rate, "roster": roster.fingerprint}
    if args.time_one_round:
        del spec["evaluation"]
    kind = "timed" if args.time_one_round else f"shared-{args.rounds}"
    name = f"{kind}-{args.layers}-{args.sample_rate:g}".replace(".", "-")
    return run(name, spec, args, *(f"--secret={one}={keys / one}" for one in HOSPITALS))


def train_alone(hospital: str, args: argparse.Namespace) -> Path:
    """No privacy, LoRA on all layers, and none of the example's shortcuts."""
    spec = read_example("federation.yaml", args) | {"rounds": 1}
    spec["participants"] = [one for one in spec["participants"] if one["name"] == hospital]
    recipe = {name: spec["recipe"][name] for name in ("name", "data", "systemPrompt")}
    spec["recipe"] = recipe | {"epochs": ALONE_EPOCHS, "batchSize": 8, "learningRate": 0.001}
    return run(f"alone-{hospital}", spec, args)


def describe_time(out: Path, rounds: int) -> str:
    document = yaml.safe_load(max((out / "rounds").glob("*.yaml")).read_text())
    status = RoundStatus.model_validate(document["status"])
    assert status.published_at is not None
    assert status.started_at is not None
    seconds = (status.published_at - status.started_at).total_seconds()
    return (
        f"One round took {seconds:.0f} s, including the start of its processes. At that rate, "
        f"{rounds} rounds take {rounds * seconds / 60:.0f} minutes, without evaluating."
    )


def read_scores(out: Path) -> dict[str, float]:
    status = read_status(out)
    assert status.global_model is not None
    assert status.evaluated_round == status.global_model.round, "the last model has no scores"
    return {name: status.metrics[name] for name in ("accuracy", "loss")}


def compare(args: argparse.Namespace) -> list[str]:
    """There is no verdict for all together, which would count the same test records thrice."""
    with (args.data / HOSPITALS[0] / "test.jsonl").open("rb") as file:
        records = dict.fromkeys(("together", "alone"), len(list(file)))
    together = read_scores(out := train_together(args))
    row = "| {} | {accuracy:.3f} | {loss:.3f} | {} |"
    rows = ["| | Accuracy | Loss | Verdict |", "|---|---|---|---|"]
    status = read_status(out)
    title = f"Shared noise, {status.progress} rounds, ε {status.epsilon}"
    rows.append(row.format(title, "", **together))
    for hospital in args.alone:
        alone = read_scores(train_alone(hospital, args))
        verdict = gain.judge(Measured(together=together, alone=alone, records=records))
        assert verdict is not None, "both models have a loss"
        title = f"{hospital} alone, {ALONE_EPOCHS} epochs, no privacy"
        rows.append(row.format(title, gain_text.describe(verdict), **alone))
    settings = f"rounds: {args.rounds}, sampleRate: {args.sample_rate}, loraLayers: {args.layers}"
    return [settings, "\n".join(rows)]


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--work", type=Path, required=True, metavar="FOLDER", help="keeps the data and the runs")
    add("--time-one-round", action="store_true", help="only estimate how long the rounds take")
    add("--rounds", type=int, default=60)
    add("--sample-rate", type=float, default=0.25)
    add("--layers", type=int, default=10, help="recipe.loraLayers")
    add("--alone", nargs="*", choices=HOSPITALS, default=HOSPITALS, help="who trains alone")
    add("--base", type=Path, metavar="FOLDER", help="another model than the example's")
    args = parser.parse_args()
    args.data = args.work / "data"
    if not args.data.exists():
        with tempfile.TemporaryDirectory() as tables:
            init = ["-m", "fedoperator.cli", "init", f"{tables}/train.csv", "--split-by=hospital"]
            init += [f"--test={tables}/test.csv", "--prompt=diagnosis", "--completion=specialty"]
            for words in ([str(EXAMPLE / "prepare.py"), tables], [*init, f"--out={args.work}"]):
                subprocess.run([sys.executable, *words], check=True, timeout=600)
    if args.time_one_round:
        print(describe_time(train_together(args), args.rounds))
        return
    began, today = page.machine(), datetime.datetime.now(datetime.UTC).date()
    heading = [f"# A private language model, {today}", began, page.versions(["torch", "peft"])]
    page.write(f"{today}-private-language-model.md", heading + compare(args))


if __name__ == "__main__":
    main()
