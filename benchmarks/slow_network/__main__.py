"""Measures rounds of fedtrain, Flower and FLARE with two sites behind slow lines.

    python -m benchmarks.slow_network                  # as root; about 16 minutes
    python -m benchmarks.slow_network --only "fedtrain Int2" --weights 2e6

The scenario `large` exchanges a large model, and `empty` one of 1,000 weights, which shows what a
round costs apart from its bytes.
"""

import argparse
import datetime
import functools
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from benchmarks import page, programs
from benchmarks.federations import environments, watching
from benchmarks.slow_network import figures, flare, flower, network, ours, tables, trial
from fedtrain.kernel.library import load_kernel

EMPTY = 1000
"""The number of weights in the scenario `empty`, and the unit of --weights."""


@dataclass(frozen=True, slots=True)
class System:
    """A row of a table; one that `is_extra` runs only if --only names it."""

    name: str
    run: Callable[[trial.Trial], trial.Timeline]
    rounds: int
    is_extra: bool = False


def _flare_with(option: str) -> Callable[[trial.Trial], trial.Timeline]:
    return lambda one: flare.run(one, option)


SCENARIOS = {
    "large": (
        System("fedtrain Int2", functools.partial(ours.run, codec="Int2"), 5),
        System("fedtrain Int4", functools.partial(ours.run, codec="Int4"), 4),
        System("fedtrain", ours.run, 3),
        System("Flower", flower.run, 3),
        System("FLARE", flare.run, 3),
        System("FLARE NF4", _flare_with("--quantization=normfloat4"), 3),
        System("FLARE float16", _flare_with("--quantization=float16"), 3, is_extra=True),
        System("FLARE AdaQuant", _flare_with("--quantization=adaquant"), 3, is_extra=True),
    ),
    "empty": (
        System("fedtrain", ours.run, 10),
        System("FLARE", flare.run, 6),
        System("FLARE fast polls", _flare_with("--poll=0.05"), 10),
    ),
}


def measure(
    system: System, line: network.Line, weights: int, rounds: int, *, keep: bool = False
) -> tables.Result:
    """Run one system. If it fails, the result says why, and its logs are kept."""
    folder = Path(tempfile.mkdtemp(prefix="bench-"))  # short, because it may hold sockets
    try:
        with trial.prepare(folder, line, weights, rounds) as one:
            timeline = system.run(one)
        lines = [figures.parse_samples(path.read_text()) for path in one.network.counters]
        return tables.Result(
            system=system.name,
            weights=weights,
            figures=figures.compute(timeline.submitted, one.read_stamps(), lines),
            aggregations=timeline.aggregations,
        )
    except (
        trial.Failed,
        watching.TooLong,
        subprocess.SubprocessError,
        LookupError,
        OSError,
        ValueError,
    ) as error:
        kept = Path(tempfile.mkdtemp(prefix="fedtrain-bench-failed-"))
        for log in folder.rglob("*.log"):
            shutil.copy(log, kept / "-".join(log.relative_to(folder).parts))
        print(f"{system.name}: {error!r}; logs: {kept}", file=sys.stderr, flush=True)
        why = str(error).replace(f"{folder}/", "")
        return tables.Result(system=system.name, weights=weights, failed=why)
    finally:
        if keep:
            print(f"{system.name}: kept {folder}", file=sys.stderr, flush=True)
        else:
            shutil.rmtree(folder)


def _format(scenario: str, results: Sequence[tables.Result], line: network.Line) -> str:
    if scenario == "empty":
        return tables.format_empty_rounds(results)
    return f"{tables.format_rounds(results)}\n\n{tables.format_phases(results, line)}"


def _parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    add = parser.add_argument
    names = list(dict.fromkeys(s.name for systems in SCENARIOS.values() for s in systems))
    add("--only", action="append", choices=names, metavar="SYSTEM", help=", ".join(names))
    add("--scenario", choices=SCENARIOS, help="run only this scenario")
    add("--weights", type=float, default=100e6, help="size of the large model (default: 100e6)")
    add("--rounds", type=int, help="rounds of every system (default: 3 to 10, by its speed)")
    add("--mbit", type=float, default=100, help="rate of a line in Mbit/s (default: 100)")
    add("--round-trip", type=float, default=40, help="in milliseconds (default: 40)")
    add("--keep", action="store_true", help="keep each system's folder, with its logs and models")
    add("--print", action="store_true", help="write no page to results/")
    given = parser.parse_args(arguments)
    if given.weights <= 0 or given.weights % EMPTY:
        parser.error(f"--weights must be a positive multiple of {EMPTY}")
    if given.rounds is not None and given.rounds < 2:
        parser.error("--rounds must be at least 2")
    if given.mbit <= 0 or given.round_trip <= 0:
        parser.error("--mbit and --round-trip must be positive")
    given.systems = [
        (scenario, system)
        for scenario, systems in SCENARIOS.items()
        for system in systems
        if given.scenario in (None, scenario)
        and (system.name in given.only if given.only else not system.is_extra)
    ]
    if not given.systems:
        parser.error(f"the scenario {given.scenario} has none of these systems")
    return given


def main(arguments: Sequence[str]) -> int:
    given = _parse(arguments)
    programs.require("openssl")
    network.require()
    if load_kernel() is None:
        build = "python -m fedtrain.aggregation.kernel"
        print(f"fedtrain is slower without its kernel; to build it, run: {build}", file=sys.stderr)
    if any(not system.name.startswith("fedtrain") for _, system in given.systems):
        environments.peers()  # installs them, which must not count against a trial's time limit
    # Exit normally at SIGTERM, so that context managers stop the processes that they started.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    line, machine = network.Line(given.mbit * 1e6, given.round_trip / 1000), page.machine()
    sizes = {"large": int(given.weights), "empty": EMPTY}
    results: dict[str, list[tables.Result]] = {}
    for scenario, system in given.systems:
        rounds = given.rounds or system.rounds
        result = measure(system, line, sizes[scenario], rounds, keep=given.keep)
        results.setdefault(scenario, []).append(result)
        print(f"{_format(scenario, [result], line)}\n", file=sys.stderr, flush=True)

    today = datetime.datetime.now(datetime.UTC).date()
    versions = page.versions(("torch", "numpy", "bitsandbytes"))
    versions += f", Flower {environments.version('flwr')}, FLARE {environments.version('nvflare')}"
    versions += f"; fedtrain's compiled kernel is {'in use' if load_kernel() else 'missing'}"
    paragraphs = [
        f"# Rounds at {given.mbit:g} Mbit/s and {given.round_trip:g} ms, measured on {today}",
        f"`{shlex.join(['python', '-m', 'benchmarks.slow_network', *arguments])}`",
        *(machine, versions),
    ]
    for scenario, found in results.items():
        paragraphs += [f"## {sizes[scenario]:,} weights", _format(scenario, found, line)]
    if given.print:
        print("\n\n".join(paragraphs))
    else:
        page.write(f"{today}-slow-network.md", paragraphs)
    return 1 if any(r.figures is None for found in results.values() for r in found) else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
