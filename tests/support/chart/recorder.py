"""Records what the alerts read during real trainings, for tests/chart/test_recorded_alerts.py.

    python -m tests.support.chart.recorder

It takes about four minutes on a cluster of its own. Run it after you change a metric that an alert
reads. A recording has each series as the seconds at which it changed, with its new value or null.
Timestamps among the values also count from the start of the recording.
"""

import json
import re
import time
from pathlib import Path
from typing import Any

from devcluster import stack
from devcluster.layout import Layout
from devcluster.prometheus import Prometheus, prometheus
from tests.support import e2e

RULES = stack.CHART / "alerts" / "rules.yaml"
FOLDER = stack.ROOT / "tests" / "chart" / "recordings"
SECONDS = 180

BROKEN_MIRROR = """
import http.server, time

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(5)
        self.send_error(500)

http.server.ThreadingHTTPServer(("", 8080), Handler).serve_forever()
"""
BROKEN_SCRIPT = "import time; time.sleep(8); raise RuntimeError('the model cannot be built')"


def start_broken_mirror(image: str) -> dict[str, Any]:
    """Run a mirror of the Hub that only fails, and return the spec's fields that use it."""
    stack.kubectl("run", "mirror", f"--image={image}", "--", "python", "-c", BROKEN_MIRROR)
    stack.kubectl("wait", "pod/mirror", "--for=condition=Ready", "--timeout=300s", seconds=310)
    address = stack.get("pod", "mirror")["status"]["podIP"]
    secret = {"apiVersion": "v1", "kind": "Secret"}
    secret |= {"metadata": {"name": "mirror", "namespace": e2e.NAMESPACE}}
    stack.apply({**secret, "stringData": {"HF_ENDPOINT": f"http://{address}:8080"}})
    return {
        "model": {"base": {"hub": "org/tiny", "secretName": "mirror"}},
        "network": {"fetchEgress": [{"cidr": f"{address}/32", "ports": [8080]}]},
    }


def start_trainings(image: str) -> list[str]:
    broken = {"image": image, "command": ["python", "-c", BROKEN_SCRIPT]}
    cases: dict[str, tuple[dict[str, Any], dict[str, Any]]] = {
        "failing-fetch": (start_broken_mirror(image), {}),
        "failing-initial-model": ({"trainer": broken}, {}),
        "hung-trainer": ({}, {"HANG_AT": 100}),
        "healthy": ({}, {}),
        "healthy-without-progress": ({}, {"SILENT": 1}),
    }
    for name, (spec, env) in cases.items():
        e2e.start_reporting(name, image, {"STEPS": 600, **env}, **spec)
    return list(cases)


def read_changes(server: Prometheus, training: str, start: float) -> dict[str, list[Any]]:
    names = "|".join(sorted(set(re.findall(r"fedtrain_\w+", RULES.read_text()))))
    query = f'{{__name__=~"{names}",training="{training}"}}'
    found = {}
    for labels, course in server.over(query, time.time() - start):
        name = labels["__name__"]
        own = sorted(labels.keys() - {"__name__", "instance", "job", "namespace", "training"})
        offset = int(start) if name.endswith("_timestamp_seconds") else 0
        values = {round(at - start): round(value - offset, 3) for at, value in course.items()}
        changes = [[t, values.get(t)] for t in range(SECONDS) if values.get(t) != values.get(t - 1)]
        found[name + "{" + "".join(f'{key}="{labels[key]}",' for key in own) + "}"] = changes
    return found


def write_recording(file: Path, series: dict[str, list[Any]]) -> None:
    lines = (f"{json.dumps(name)}: {json.dumps(series[name])}" for name in sorted(series))
    file.parent.mkdir(exist_ok=True)
    file.write_text("{\n" + ",\n".join(lines) + "\n}\n")


def main() -> None:
    with e2e.own_cluster(Layout()) as created, prometheus(e2e.find_metrics()) as server:
        e2e.wait_until("the first scrape", lambda: server.query("fedtrain_operator_leader"))
        names = start_trainings(created.image)
        start = float(int(time.time()))
        time.sleep(SECONDS + 1)
        for name in names:
            write_recording(FOLDER / f"{name}.json", read_changes(server, name, start))
        print(stack.kubectl("get", "fedt,jobs", "-n", e2e.NAMESPACE))


if __name__ == "__main__":
    main()
