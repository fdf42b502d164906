"""Trains the FedAvg paper's 100 clients on MNIST to 97%, in fedtrain and in Flower's simulation.

    python -m benchmarks.simulation --mnist FOLDER

FOLDER has MNIST's four gzipped IDX files. Flower needs python3.14. The command also needs root and
iproute2, because Flower's simulation runs in a network namespace that has only the loopback
interface. Ray, which it uses, would otherwise query the metadata services of cloud providers.
"""

import argparse
import datetime
import shutil
import signal
import sys
import tempfile
from collections.abc import Mapping
from pathlib import Path

from benchmarks import page, programs
from benchmarks.federations import environments
from benchmarks.simulation import systems
from benchmarks.simulation.scripts import task


def measure(system: str, framework: str, mnist: Path, rounds: int) -> systems.Result:
    """Run one system. If it fails, its folder stays, with the logs."""
    folder = Path(tempfile.mkdtemp(prefix="bench-"))
    print(f"{system} in {framework}: running in {folder}", file=sys.stderr, flush=True)
    systems.prepare_folder(folder, mnist, framework)
    page.wait_for_quiet(10)
    result = systems.measure(system, folder, rounds)
    shutil.rmtree(folder)
    return result


def format_table(results: Mapping[str, systems.Result]) -> str:
    rows = [["", "Rounds", "Accuracy", "CPU, s", "Wall, s", "Memory, MiB"]]
    for system, result in results.items():
        scores = [str(result.outcome.rounds), f"{result.outcome.accuracy:.2%}"]
        costs = [result.processor, result.wall, result.memory / 2**20]
        rows.append([system, *scores, *(f"{cost:.0f}" for cost in costs)])
    return page.format_table(rows)


def compare(results: Mapping[str, systems.Result]) -> str:
    """A sentence with the ratios, which says so if a system stopped short of the target."""
    ours, theirs = results["fedtrain"], results["Flower"]
    sentence = (
        f"fedtrain took {ours.processor / theirs.processor:.2f} times Flower's CPU time, "
        f"and {ours.memory / theirs.memory:.2f} times its memory."
    )
    if short := [name for name, one in results.items() if one.outcome.accuracy < task.TARGET]:
        sentence += f" But {' and '.join(short)} did not reach {task.TARGET:.0%}."
    return sentence


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--mnist", type=Path, required=True, metavar="FOLDER", help="has MNIST's gzipped files")
    add("--rounds", type=int, default=200, help="stop after so many, even below the target")
    add("--framework", action="append", choices=systems.FRAMEWORKS, help="measure only these")
    options = parser.parse_args()
    for file in systems.FILES.values():
        if not (options.mnist / file).exists():
            parser.error(f"--mnist: {options.mnist} has no {file}")
    if options.rounds < 1:
        parser.error(f"--rounds: {options.rounds} is too small; use 1 or more")
    # Exit normally at SIGTERM, so that the systems' processes are stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    programs.require("ip")
    environments.warm_up(
        ours="fedoperator.cli.main, fedtrain.participant.loop, torch._dynamo",
        theirs="flwr.simulation, flwr.serverapp.strategy, torch._dynamo",
    )
    environments.leave_network()
    today = datetime.datetime.now(datetime.UTC).date()
    versions = page.versions(("numpy", "torch"))
    versions += f", Flower {environments.version('flwr')}, Ray {environments.version('ray')}"
    paragraphs = [f"# {task.CLIENTS} clients on MNIST, {today}", page.machine(), versions]
    for framework in options.framework or systems.FRAMEWORKS:
        results = {
            system: measure(system, framework, options.mnist, options.rounds)
            for system in systems.SYSTEMS
        }
        paragraphs += [f"## {framework}", format_table(results), compare(results)]
    page.write(f"{today}-simulation.md", paragraphs)


if __name__ == "__main__":
    main()
