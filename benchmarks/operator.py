"""Measures the operator with 1,000 participants, with 100 trainings, and during a restart.

python -m benchmarks.operator            # all; writes benchmarks/results/<date>-operator.md
python -m benchmarks.operator --only one --print
"""

import argparse
import contextlib
import datetime
import functools
import json
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path

from benchmarks import page
from benchmarks.federations import watching
from benchmarks.operated import figures, process
from benchmarks.operated.audit import Request
from benchmarks.operated.played_progress import PlayedSites, play_pods
from benchmarks.operated.process import Operator, operator
from benchmarks.operated.world import NAMESPACE, Object, World, a_training, claim, world
from benchmarks.page import Row

KIB, MIB = 2**10, 2**20
BEGINNING = 60.0
"""The benchmark creates its 100 trainings one after another, within this many seconds."""

QUIET = 60.0
"""For this many seconds after all trainings have succeeded, the operator must write nothing."""


def one(folder: Path, root: Path, participants: int = 1000, rounds: int = 2) -> list[Row]:
    """Run one training of 1,000 participants; measure the sizes of objects and a round's
    overhead.
    """
    log = folder / "operator.log"
    with world(folder) as w, operator(w.cluster.kubeconfig, log, root) as running:
        w.create([a_training("large", participants, rounds=rounds, least=30, most=60)])
        watching.until(w.succeeded, 1500, "the training")
        ended = time.time()
        rows = _sizes(w, rounds) + _quiet(w, ended)
        rows += _writes(w, participants * rounds, "1 s")
        return rows + _rounds(w, rounds) + _costs(w, running)


def many(
    folder: Path,
    root: Path,
    trainings: int = 100,
    participants: int = 10,
    rounds: int = 2,
    lasts: tuple[int, int] = (60, 90),
) -> list[Row]:
    """Run 100 trainings of 10 participants, created over a minute. lasts: the shortest and the
    longest running time of a pod, in seconds.
    """
    log = folder / "operator.log"
    with world(folder) as w, operator(w.cluster.kubeconfig, log, root) as running:
        began = time.time()
        for number in range(trainings):
            time.sleep(max(0.0, began + number * BEGINNING / trainings - time.time()))
            name = f"fed{number:03}"
            w.create([a_training(name, participants, rounds=rounds, least=lasts[0], most=lasts[1])])
        watching.until(w.succeeded, 1500, "the trainings")
        ended = time.time()
        rows = _reactions(w) + _writes(w, trainings * participants * rounds, "0.25 s")
        return rows + _costs(w, running) + _quiet(w, ended)


def calm(folder: Path, root: Path) -> list[Row]:
    """Run 100 trainings as `many` does, but with a single round of one to three minutes, and so
    half as many events a second.
    """
    return many(folder, root, rounds=1, lasts=(60, 180))


def restart(folder: Path, root: Path, trainings: int = 100, participants: int = 50) -> list[Row]:
    """Stop the operator while 5,000 pods run, start it again, and measure how it catches up."""
    with world(folder) as w:
        names = [f"fed{number:03}" for number in range(trainings)]
        log = folder / "operator.log"
        with operator(w.cluster.kubeconfig, log, root) as before:
            for name in names:
                w.create([a_training(name, participants, rounds=1, least=14400, most=14400)])
            wanted = trainings * participants

            def all_run() -> bool:
                return before.metric("fedtrain_round_participants", 'state="Running"') == wanted

            watching.until(all_run, 1500, "the start of all pods")
        time.sleep(2)
        with operator(w.cluster.kubeconfig, log, root) as after:

            def at_rest() -> bool:
                looks = after.metric("fedtrain_operator_look_duration_seconds_count")
                return looks >= trainings and not after.metric("fedtrain_operator_queue_depth")

            watching.until(at_rest, 120, "the first reconciliation of all trainings")
            time.sleep(10)
            mine = [r for r in w.requests() if r.by_operator and r.at >= after.started]
            first = {r.training: r for r in reversed(mine) if r.looks}
            last = max(r.until for r in mine if r.resource != figures.LEASES)
            looked = max(r.until for r in first.values())
            used = figures.processor(after.samples, after.started, looked + 1)
            wrote = list(figures.writes(mine))
            return [
                (
                    f"from the operator's start until {len(first)} trainings were reconciled",
                    "30 s",
                    f"{looked - after.started:.1f} s",
                ),
                (
                    "from the operator's start until its last request",
                    "",
                    f"{last - after.started:.1f} s",
                ),
                ("writes after the restart", "0", str(len(wrote))),
                ("processor time until all trainings were reconciled", "", f"{used:.1f} s"),
                _memory(after),
            ]


def progress(folder: Path, root: Path, each: int = 10, seconds: float = 150) -> list[Row]:
    """Run three kinds of trainings with five pods: long ones with five sites, whose pods and sites
    all report progress; the same without progress; and short ones with progress."""
    sites = [f"site-{number}" for number in range(5)]
    documents = []
    for number in range(3 * each):
        is_short, name = number >= 2 * each, f"fed{number:03}"
        lasts = 15 if is_short else 3600
        documents.append(a_training(name, 5, rounds=1, least=lasts, most=lasts))
        if not is_short:
            spec = documents[-1]["spec"]
            spec["participants"] += [{"name": site, "site": site} for site in sites]
            spec["trainer"]["image"] = f"registry.example.com/digits@sha256:{'a' * 64}"
            spec["exchange"] = {"claimName": "fedtrain-sites"}
    log = folder / "operator.log"
    with world(folder) as w, operator(w.cluster.kubeconfig, log, root) as running:
        w.create(claim("fedtrain-sites"))
        with contextlib.closing(PlayedSites(w, folder, sites)) as played:
            w.create(documents)
            made = json.loads(w.raw("federatedtrainings"))["items"]
            talking, silent, short = made[:each], made[each : 2 * each], made[2 * each :]
            with play_pods(talking + short):
                watching.until(lambda: w.phases().count("Succeeded") == each, 600, "short rounds")
                played.work(talking + silent, talking, seconds)
            now = json.loads(w.raw("federatedtrainings"))["items"][:each]
            requests = w.requests()
        tasks = [task for one in now for task in one["status"]["activity"]["tasks"]]
        extra = figures.list_progress_writes(requests)

        def count(kind: Sequence[Object], found: Iterable[Request]) -> int:
            names = {one["metadata"]["name"] for one in kind}
            return sum(r.training in names for r in found)

        gateway = [r for r in figures.writes(requests) if r.resource == "jobs/status"]
        alone = [r for r, _ in extra]
        return [
            (
                "tasks whose step is in the status",
                str(10 * each),
                str(sum("step" in task for task in tasks)),
            ),
            (
                f"shortest time from a status write to one for progress alone ({len(extra)})",
                "30 s",
                f"{min(gap for _, gap in extra):.1f} s",
            ),
            ("writes for progress alone in rounds of 15 s", "0", str(count(short, alone))),
            ("the same in long rounds without progress", "0", str(count(silent, alone))),
            (
                f"the gateway's writes to Jobs, with {played.sent} records and with none",
                "about equal",
                f"{count(talking, gateway)} and {count(silent, gateway)}",
            ),
            *_costs(w, running),
        ]


def _sizes(w: World, rounds: int) -> list[Row]:
    status = json.loads(w.raw("federatedtrainings", "large"))["status"]
    record = w.raw("federatedrounds", f"large-{rounds:05}")
    return [
        ("status of the training", "8 KiB", f"{len(json.dumps(status)) / KIB:.1f} KiB"),
        ("record of a round, with managedFields", "256 KiB", f"{len(record) / KIB:.0f} KiB"),
    ]


def _writes(w: World, participant_rounds: int, pause: str) -> list[Row]:
    requests = w.requests()
    wrote = figures.writes(requests)
    kinds = sorted({(r.verb, r.resource) for r in wrote})
    counted = ", ".join(
        f"{verb} {resource} {sum((r.verb, r.resource) == (verb, resource) for r in wrote)}"
        for verb, resource in kinds
    )
    status = [r for r in wrote if r.resource == "federatedtrainings/status"]
    refused = sum(r.code >= 400 for r in wrote)
    return [
        (
            "writes per participant and round",
            "3",
            f"{len(wrote) / participant_rounds:.2f} ({counted}; refused {refused})",
        ),
        (
            "shortest time between two reconciliations of one training",
            pause,
            f"{figures.closest(r for r in requests if r.looks):.2f} s",
        ),
        (
            "shortest time between two status writes of one training",
            pause,
            f"{figures.closest(status):.2f} s",
        ),
    ]


def _reactions(w: World) -> list[Row]:
    requests = w.requests()
    acts, turns = figures.reactions(requests), figures.turns(requests)
    return [
        (
            f"from a Job's end to the write that reports it ({len(acts)})",
            "p99 1 s",
            _spread(acts),
        ),
        (
            f"from the end of a step's last Job to the next Job ({len(turns)})",
            "p99 1 s",
            _spread(turns),
        ),
    ]


def _spread(values: Sequence[float]) -> str:
    parts = ", ".join(f"p{p} {figures.percentile(values, p):.2f} s" for p in (50, 95, 99, 100))
    return parts.replace("p100", "max")


def _rounds(w: World, rounds: int) -> list[Row]:
    """The time that each phase of the rounds took."""
    requests = w.requests()
    made = [r for r in requests if r.by_operator and r.resource == "jobs" and r.verb == "create"]
    ends: dict[str, Request] = {}
    for r in requests:
        if r.ends:
            ends.setdefault(r.name, r)
    rows = []
    for number in range(1, rounds + 1):
        mine = [r for r in made if r.name.startswith(f"large-train-{number}-")]
        over = max(r.until for name, r in ends.items() if name.startswith(f"large-train-{number}-"))
        fold = next(r for r in made if r.name.startswith(f"large-aggregate-{number}-"))
        folded = ends[fold.name].until
        nexts = [r.at for r in made if r.name.startswith(f"large-train-{number + 1}-")]
        parts = [
            f"all Jobs created in {max(r.until for r in mine) - min(r.at for r in mine):.1f} s",
            f"last end to aggregation {fold.at - over:.1f} s",
        ]
        if nexts:
            parts.append(f"aggregation to the next round's first Job {min(nexts) - folded:.1f} s")
        rows.append((f"round {number}", "", ", ".join(parts)))
    return rows


def _costs(w: World, running: Operator) -> list[Row]:
    requests = w.requests()
    looks = [r.at for r in requests if r.looks]
    used = figures.processor(running.samples, min(looks), max(looks) + 1)
    windows = figures.processor_per_look(running.samples, looks, 5.0)
    others = ", ".join(
        f"{name} {process.processor(pid):.0f} s" for name, pid in w.cluster.pids.items()
    )
    return [
        (
            "processor time per reconciliation, with all other work",
            "p99 100 ms",
            f"mean {1000 * used / len(looks):.0f} ms over {len(looks)} reconciliations; "
            "in stretches of 5 s "
            f"p50 {1000 * figures.percentile(windows, 50):.0f} ms, "
            f"p99 {1000 * figures.percentile(windows, 99):.0f} ms",
        ),
        ("total processor time of the operator", "", f"{used:.1f} s; of other processes: {others}"),
        _memory(running),
    ]


def _memory(running: Operator) -> Row:
    most = max(sample.memory for sample in running.samples)
    return ("peak resident memory", "256 MiB", f"{most / MIB:.0f} MiB")


def _quiet(w: World, ended: float) -> list[Row]:
    """The number of the operator's writes after all trainings have succeeded."""
    time.sleep(max(0.0, ended + QUIET + 5 - time.time()))
    after = [r for r in w.requests() if r.by_operator and r.writes and r.at > ended + 5]
    leases = sum(r.resource == figures.LEASES for r in after)
    others = [f"{r.verb} {r.resource}" for r in after if r.resource != figures.LEASES]
    text = f"{len(others)} (and {leases} for its lease)"
    return [(f"writes in {QUIET:.0f} s, starting 5 s after success", "0", text)]


SCENARIOS: dict[str, tuple[str, Callable[[Path, Path], list[Row]]]] = {
    "one": ("One training of 1,000 participants, two rounds", one),
    "hundred": ("The same with 100 participants", functools.partial(one, participants=100)),
    "many": ("100 trainings of 10 participants, two rounds of a minute to one and a half", many),
    "ten": ("The same with 10 trainings", functools.partial(many, trainings=10)),
    "calm": ("100 trainings of 10 participants, one round of one to three minutes", calm),
    "restart": ("A restart with 5,000 children", restart),
    "progress": ("30 trainings, of which 20 report their progress", progress),
}


def measure(root: Path = process.ROOT, only: Sequence[str] = ()) -> Iterator[tuple[str, list[Row]]]:
    for name, (title, scenario) in SCENARIOS.items():
        if only and name not in only:
            continue
        folder = Path(tempfile.mkdtemp(prefix="bench-operator-"))
        try:
            yield title, scenario(folder, root)
        except Exception:
            print(f"{name}: logs are in {folder}", file=sys.stderr)
            raise
        shutil.rmtree(folder)


HOW = f"""\
`python -m fedoperator` runs as in a pod, with a real API server, Job controller, garbage collector,
volume binder and scheduler. kwok simulates the kubelets (benchmarks/operated). Its pods leave the
receipts of real ones, with six metrics each; aggregations and preparations take half a second.
Everything shares one machine. Reconciliations, requests and their times come from the API server's
audit log; processor and memory come from /proc. All trainings are in the namespace `{NAMESPACE}`,
and the operator watches all namespaces. The hundred trainings are created one after another within
{BEGINNING:.0f} s."""


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--only", action="append", default=[], choices=list(SCENARIOS))
    parser.add_argument(
        "--operator", type=Path, default=process.ROOT, help="checkout of the operator to measure"
    )
    parser.add_argument("--print", action="store_true", help="write no page to results/")
    given = parser.parse_args(arguments)
    # Exit normally at SIGTERM, so that context managers stop the processes that they started
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    began = page.machine()
    tables = []
    for title, rows in measure(given.operator.resolve(), given.only):
        tables.append(page.compared(title, rows))
        print(tables[-1], flush=True)
    if not given.print:
        today = datetime.datetime.now(datetime.UTC).date()
        versions = page.versions(("kopf", "kubernetes", "pydantic", "aiohttp"))
        title = f"# The operator at scale, measured on {today}"
        page.write(f"{today}-operator.md", [title, f"{began}\n\n{versions}", HOW, *tables])
    return 0


if __name__ == "__main__":
    sys.exit(main())
