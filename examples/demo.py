"""`make demo` runs the first example on a real Kubernetes on this machine.

`make demo` starts the cluster, builds and loads the images, installs the chart and applies the
example, with more rounds than `make digits`. The example needs no torch, whose image takes longer
to build than the cluster to start. `make demo` prints each round, and then what the cluster and a
real Prometheus show. The exit code is 1 if the training does not succeed, or a metric or
an answer of Prometheus is missing.
"""

import pathlib
import shlex
import sys
import time

import yaml

from devcluster import binaries, cluster, prometheus, report, stack
from devcluster.dashboard_queries import expressions

NAMESPACE = "fedtrain-demo"
EXAMPLE = pathlib.Path(__file__).parent / "00-first" / "federation.yaml"
ROUNDS = 10
LIMIT_SECONDS = 1200
TARGET = 0.9


def main() -> int:
    began = time.monotonic()
    cluster.up()
    script = stack.load_script(EXAMPLE.parent.name)
    stack.uninstall(namespace=NAMESPACE)
    stack.install(stack.load_controller(), namespace=NAMESPACE)
    service = stack.get("service", "fedtrain", "-n", NAMESPACE)["spec"]
    target = f"{service['clusterIP']}:{service['ports'][0]['port']}"
    with prometheus.prometheus(target) as metrics:
        training = yaml.safe_load(EXAMPLE.read_text())
        training["metadata"]["namespace"] = NAMESPACE
        training["spec"]["trainer"]["image"] = script
        training["spec"]["rounds"] = ROUNDS
        print(stack.apply(training).strip(), flush=True)
        status = follow(training["metadata"]["name"])
        missing = show(training["metadata"]["name"], status, metrics)
    print(f"\n{time.monotonic() - began:.0f} s in all; `make down` removes the cluster")
    kubectl = (str(binaries.path("kubectl")), f"--kubeconfig={cluster.kubeconfig()}")
    print(f"next: {shlex.join(kubectl)} get fedt,fedr -n {NAMESPACE}")
    for line in missing:
        print(f"MISSING: {line}", file=sys.stderr)
    return 1 if missing else 0


def follow(name: str) -> dict:
    """Print a line for each finished round; return the final status."""
    told, phase = 0, ""
    began = last = time.monotonic()
    while time.monotonic() - began < LIMIT_SECONDS:
        status = stack.training(name, namespace=NAMESPACE).get("status", {})
        if status.get("phase") != phase:
            phase = status.get("phase", "")
            if phase in ("Pending", "Initialising", "Blocked", "Failed"):
                print(f"{phase} {status.get('message', '')}".strip(), flush=True)
        while status.get("evaluatedRound", 0) > told:
            told += 1
            record = stack.record(name, told, namespace=NAMESPACE)["status"]
            names = ", ".join(p["name"] for p in record["participants"])
            now = time.monotonic()
            print(
                f"round {told:2}  accuracy {record['metrics']['accuracy']:.4f}  "
                f"{now - last:5.1f} s  {record['accepted']} of {names}",
                flush=True,
            )
            last = now
        if phase in ("Succeeded", "Failed"):
            return status
        time.sleep(0.5)
    raise report.DevclusterError(f"{name} does not end; status: {status}")


def show(name: str, status: dict, metrics: prometheus.Prometheus) -> list[str]:
    """Print what the cluster and Prometheus show; return a line for each missing result."""
    missing = []
    accuracy = status.get("metrics", {}).get("accuracy", 0.0)
    print(f"\nfinal accuracy {accuracy:.4f} of the global model {status['globalModel']['path']}")
    if status["phase"] != "Succeeded" or accuracy < TARGET:
        missing.append(f"a success with an accuracy of {TARGET}: {status}")
    for kind in ("federatedtrainings", "federatedrounds"):
        print(f"\n$ kubectl get {kind}\n{stack.kubectl('get', kind, '-n', NAMESPACE)}", end="")
    time.sleep(5)  # Prometheus scrapes every two seconds; wait for its last values.
    print("\nas Prometheus scraped them:")
    for expression in (
        "fedtrain_training_round",
        'fedtrain_global_metric{metric="accuracy"}',
        "fedtrain_participant_samples",
        "fedtrain_aggregation_seconds",
    ):
        series = metrics.query(expression)
        if not series:
            missing.append(f"the metric {expression}")
        for labels, value in series[:5]:
            inner = ", ".join(f'{k}="{v}"' for k, v in sorted(labels.items()) if k in SHOWN)
            print(f"  {labels.get('__name__', expression)}{{{inner}}} {value:.6g}")
    answers = {
        e.text: metrics.over(e.text, seconds=900, step=5)
        for e in expressions(namespace=NAMESPACE, training=name)
        # `make demo` has no sites, no privacy budget and no baselines.
        if "fedtrain_gateway" not in e.text and not e.is_optional
    }
    unanswered = [expression for expression, series in answers.items() if not series]
    missing += [f"an answer of Prometheus to the dashboard's {e}" for e in unanswered]
    print(f"{len(answers) - len(unanswered)} of {len(answers)} dashboard expressions answered")
    return missing


SHOWN = ("training", "participant", "metric", "round")

if __name__ == "__main__":
    try:
        sys.exit(main())
    except report.DevclusterError as error:
        sys.exit(f"demo: {error}")
