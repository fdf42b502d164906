"""Run generated trainings on a real control plane until each training ends or reports why it waits.

    python -m tests.support.api.random_runs [--count 300 | --seconds 600] [--seed 0]

The program generates trainings that fedtrain's rules accept. The program changes only the names,
exchanges and numbers of rounds of the trainings, and creates the claims that the trainings name.
`benchmarks.operated` simulates the kubelets.

Each training must succeed, fail, be suspended, or report why it waits. The operator must never exit
or log a bug of its own. One plain training runs beside the generated trainings, and must succeed as
if it were alone. Only the fault runner and the tests on a real cluster test resident pods, because
simulated pods cannot be the hub that resident pods need.
"""

import argparse
import itertools
import json
import math
import re
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from benchmarks.operated.world import NAMESPACE, World, a_training, claim, world
from devcluster.replica import Replica
from fedoperator.api.validation import validate
from tests.support.api.random_trainings import Document, Generator

PATIENCE = 120.0
"""After this many seconds without a change of any training's status, every unfinished training must
report why it waits. The operator examines a Job if its pods are not ready after 30 s.
"""

LIMIT = 1200.0
"""Time limit for a whole batch of trainings, in seconds."""

BATCH = 60
"""Number of trainings that run in parallel; the whole control plane has two cores."""

ROUNDS = 3
"""The limit for a training's number of rounds: ten thousand rounds would take too long."""

ENDS = ("Succeeded", "Failed", "Suspended")


def accepted(seed: str) -> Iterator[Document]:
    """An endless series of generated trainings that the rules accept, each with its own name."""
    for number in itertools.count():
        document = Generator(f"{seed}-{number}").training()
        meta = document["metadata"]
        kept = {key: meta[key] for key in ("labels", "annotations") if key in meta}
        document["metadata"] = {"name": f"played-{number:04}", "namespace": NAMESPACE, **kept}
        spec = document["spec"]
        if isinstance(spec, dict):
            spec["exchange"] = {"claimName": "exchange"}
            rounds = spec.get("rounds")
            spec["rounds"] = min(rounds, ROUNDS) if isinstance(rounds, int) else rounds
        if not validate.check_training(None, document) and spec.get("pods") != "Resident":
            yield document


def claims(value: Any) -> Iterator[str]:
    """The names of all PersistentVolumeClaims that a training's document mentions."""
    if isinstance(value, dict):
        found = value.get("claimName")
        yield from [found] if isinstance(found, str) else []
        value = list(value.values())
    for one in value if isinstance(value, list) else ():
        yield from claims(one)


def outcome(document: Document) -> str | None:
    """The final phase of a training, or the reason why it waits, or None while it makes
    progress.
    """
    status = document.get("status") or {}
    phase = status.get("phase", "")
    if phase in ENDS:
        return str(phase)
    # If a round has no deadline, its phase stays Training while its pods wait for free resources.
    endless = "deadline" not in ((document.get("spec") or {}).get("quorum") or {})
    waits = phase == "Blocked" or (phase == "Training" and endless)
    if waits and status.get("reason") and status.get("message"):
        return f"{phase}: {status['reason']}"
    return None


def played(w: World, documents: list[Document]) -> Counter[str]:
    """Run the trainings until each has ended or reports why it waits; count these outcomes.

    Raises TimeoutError, with the names of the trainings, if trainings hang.
    """
    names = [document["metadata"]["name"] for document in documents]
    # kubectl's own validation would refuse a label with the value null, which the API server
    # ignores.
    whole = {"apiVersion": "v1", "kind": "List", "items": documents}
    w.kubectl("create", "--validate=false", "-f", "-", document=whole)
    began = changed = time.monotonic()
    before: dict[str, Any] = {}
    while True:
        there = {d["metadata"]["name"]: d for d in json.loads(w.raw("federatedtrainings"))["items"]}
        words = {name: outcome(there[name]) for name in names}
        if None not in words.values():
            return Counter(word for word in words.values() if word is not None)
        now, status = time.monotonic(), {name: there[name].get("status") for name in names}
        before, changed = status, now if status != before else changed
        if now - changed > PATIENCE or now - began > LIMIT:
            silent = [name for name, word in words.items() if word is None]
            first = {key: there[silent[0]].get(key) for key in ("spec", "status")}
            raise TimeoutError(f"{', '.join(silent)}; the first is {json.dumps(first)}")
        time.sleep(2)


def bugs(log: Path) -> list[str]:
    """The lines of the operator's log that show a bug of the operator, such as a traceback."""
    found = re.compile(r"Traceback|InternalError|level=CRITICAL")
    return [line for line in log.read_text().splitlines() if found.search(line)]


def run(count: int, seed: str, batch: int = BATCH, seconds: float = math.inf) -> Counter[str]:
    """Run `count` generated trainings, but begin no batch after `seconds`; count how they ended.

    Raises AssertionError if the operator fails, and TimeoutError if a training hangs.
    """
    with tempfile.TemporaryDirectory(prefix="fedtrain-played-") as name:
        folder, ends = Path(name), Counter[str]()
        with world(folder) as w:
            made = {"exchange"}
            operator = Replica(w.cluster.kubeconfig, folder / "operator.log")
            try:
                every, until = accepted(seed), time.monotonic() + seconds
                for start in range(0, count, batch):
                    if time.monotonic() > until:
                        break
                    some = list(itertools.islice(every, min(batch, count - start)))
                    new = sorted(set(claims(some)) - made)
                    if new:
                        w.create([document for one in new for document in claim(one)])
                    made |= set(new)
                    ends += played(w, some)
                    print(f"{start + len(some)} trainings: {dict(ends)}", flush=True)
                    witness = a_training(
                        f"witness{start}", 3, rounds=2, least=1, most=2, evaluation=None
                    )
                    assert played(w, [witness]) == Counter({"Succeeded": 1})
                    w.kubectl("delete", "federatedtrainings", "--all", f"--namespace={NAMESPACE}")
                assert operator.process.poll() is None, "the operator has ended"
                assert bugs(folder / "operator.log") == []
            finally:
                operator.kill()
        return ends


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--count", type=int, default=300)
    length.add_argument("--seconds", type=float, help="begin no batch after this time")
    parser.add_argument("--batch", type=int, default=BATCH, help="trainings that run in parallel")
    parser.add_argument("--seed", default="0")
    given: Any = parser.parse_args(arguments)
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the servers are stopped
    if given.seconds is None:
        ends = run(given.count, given.seed, given.batch)
    else:
        ends = run(sys.maxsize, given.seed, given.batch, given.seconds)
    print(
        f"{ends.total()} trainings: " + ", ".join(f"{n} {word}" for word, n in ends.most_common())
    )
    return 0


if __name__ == "__main__":
    sys.exit(main())
