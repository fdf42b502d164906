"""`make demo` runs the first example on a real Kubernetes on this machine.

`make demo` starts the cluster, builds and loads the images, installs the chart and applies the
example, with more rounds than `make digits`. The example needs no torch, whose image takes longer
to build than the cluster to start. `make demo` prints each round, and then what the cluster and a
real Prometheus show. The exit code is 1 if the training does not succeed.
"""

import pathlib
import shlex
import sys
import time

import yaml

from devcluster import binaries, cluster, prometheus, report, stack

EXAMPLE = pathlib.Path(__file__).parent / "00-first" / "federation.yaml"
LIMIT_SECONDS = 1200
METRICS = (
    "fedtrain_training_round",
    "fedtrain_global_metric",
    "fedtrain_participant_samples",
    "fedtrain_aggregation_seconds",
)
LABELS = ("training", "participant", "metric", "round")


def main(rounds: int = 10, namespace: str = "fedtrain-demo") -> None:
    began = time.monotonic()
    cluster.up()
    script = stack.load_script(EXAMPLE.parent.name)
    stack.uninstall(namespace=namespace)
    stack.install(stack.load_controller(), namespace=namespace)
    service = stack.get("service", "fedtrain", "-n", namespace)["spec"]
    target = f"{service['clusterIP']}:{service['ports'][0]['port']}"
    with prometheus.prometheus(target) as metrics:
        training = yaml.safe_load(EXAMPLE.read_text())
        training["metadata"]["namespace"] = namespace
        training["spec"]["trainer"]["image"] = script
        training["spec"]["rounds"] = rounds
        print(stack.apply(training).strip(), flush=True)
        status = follow(training["metadata"]["name"], namespace)
        show(status, namespace, metrics)
    print(f"\n{time.monotonic() - began:.0f} s in all; `make down` removes the cluster")
    kubectl = (str(binaries.path("kubectl")), f"--kubeconfig={cluster.kubeconfig()}")
    print(f"next: {shlex.join(kubectl)} get fedt,fedr -n {namespace}")


def follow(name: str, namespace: str) -> dict:
    """Print a line for each finished round, and return the status of the successful training."""
    told, phase = 0, ""
    began = last = time.monotonic()
    while time.monotonic() - began < LIMIT_SECONDS:
        status = stack.training(name, namespace=namespace).get("status", {})
        if status.get("phase") != phase:
            phase = status.get("phase", "")
            if phase in ("Pending", "Initialising", "Blocked"):
                print(f"{phase} {status.get('message', '')}".strip(), flush=True)
        while status.get("evaluatedRound", 0) > told:
            told += 1
            record = stack.record(name, told, namespace=namespace)["status"]
            names = ", ".join(p["name"] for p in record["participants"])
            now = time.monotonic()
            print(
                f"round {told:2}  accuracy {record['metrics']['accuracy']:.4f}  "
                f"{now - last:5.1f} s  {record['accepted']} of {names}",
                flush=True,
            )
            last = now
        if phase == "Failed":
            raise report.DevclusterError(f"{name} failed: {status.get('message', status)}")
        if phase == "Succeeded":
            return status
        time.sleep(0.5)
    raise report.DevclusterError(f"{name} does not end; status: {status}")


def show(status: dict, namespace: str, metrics: prometheus.Prometheus) -> None:
    """Print what the cluster and Prometheus show."""
    accuracy = status["metrics"]["accuracy"]
    print(f"\nfinal accuracy {accuracy:.4f} of the global model {status['globalModel']['path']}")
    for kind in ("federatedtrainings", "federatedrounds"):
        print(f"\n$ kubectl get {kind}\n{stack.kubectl('get', kind, '-n', namespace)}", end="")
    time.sleep(5)  # Prometheus scrapes every two seconds; wait for its last values.
    print("\nas Prometheus scraped them:")
    for metric in METRICS:
        for labels, value in metrics.query(metric)[:5]:
            inner = ", ".join(f'{k}="{v}"' for k, v in sorted(labels.items()) if k in LABELS)
            print(f"  {metric}{{{inner}}} {value:.6g}")


if __name__ == "__main__":
    try:
        main()
    except report.DevclusterError as error:
        sys.exit(f"demo: {error}")
