"""Plays the progress of simulated pods, and sites that report theirs to a real gateway."""

import contextlib
import http.server
import json
import os
import selectors
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import urllib3

from benchmarks.harness.coordinator import PATHS
from benchmarks.operated import stages
from benchmarks.operated.world import NAMESPACE, Object, World
from devcluster.ports import free_ports
from fedoperator.controller.progress_polls import GATEWAY_MODULE
from fedoperator.protocol import keys
from fedoperator.sites.agent.live_progress import SEND_INTERVAL
from fedtrain.contract import PROGRESS_PORT, ProgressRecord, Stage

STEPS = 10**6


def build_record(uid: str, participant: str) -> bytes:
    """A record of round 1 in which every figure differs from that of a moment ago."""
    step = int(time.monotonic() * 10) % STEPS
    record = ProgressRecord(
        uid=uid,
        task=f"train/1/{participant}/1",
        stage=Stage.TRAINING,
        step=step,
        total=STEPS,
        loss=1 / (1 + step % 1000),
        seconds_left=(STEPS - step) / 10,
        seconds_idle=0.0,
    )
    return record.to_json().encode()


@contextlib.contextmanager
def play_pods(trainings: Sequence[Object]) -> Iterator[None]:
    """Answer at the address of each participant's simulated pod."""
    pods = {
        stages.locate_pod(one["metadata"]["name"], p["name"]): (one["metadata"]["uid"], p["name"])
        for one in trainings
        for p in one["spec"]["participants"]
        if "site" not in p
    }

    class Pod(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.send_response_only(200)
            self.end_headers()
            self.wfile.write(build_record(*pods[self.connection.getsockname()[0]]))

    def answer() -> None:
        while not stopped.is_set():
            for ready, _ in listeners.select(timeout=0.5):
                ready.data.handle_request()

    with contextlib.ExitStack() as stack:
        stopped, listeners = threading.Event(), stack.enter_context(selectors.DefaultSelector())
        for address in pods:
            server = stack.enter_context(http.server.HTTPServer((address, PROGRESS_PORT), Pod))
            listeners.register(server, selectors.EVENT_READ, server)
        (thread := threading.Thread(target=answer)).start()
        stack.callback(thread.join)
        stack.callback(stopped.set)
        yield


class PlayedSites:
    """A real gateway, and sites that begin each task of round 1 and never finish it."""

    def __init__(self, w: World, folder: Path, names: Sequence[str]) -> None:
        self._keys = {name: keys.generate_key() for name in names}
        self._pool = urllib3.PoolManager(retries=False, timeout=30)
        self._begun: set[str] = set()
        self.sent = 0
        self._port, metrics = free_ports(2)
        w.create([_build_site(name, key) for name, key in self._keys.items()])
        w.create([_build_gateway_pod(metrics)])
        (folder / "exchange").mkdir()
        options = [f"--namespace={NAMESPACE}", f"--exchange={folder / 'exchange'}"]
        options += [f"--host={stages.locate_pod('', '')}"]
        options += [f"--port={self._port}", f"--metrics-port={metrics}"]
        with (folder / "gateway.log").open("wb") as log:
            self._gateway = subprocess.Popen(
                [sys.executable, "-P", "-m", GATEWAY_MODULE, *options],
                env=os.environ | {"PYTHONPATH": PATHS, "KUBECONFIG": str(w.cluster.kubeconfig)},
                stderr=log,
            )

    def close(self) -> None:
        self._gateway.kill()
        self._gateway.wait()

    def work(self, trainings: Sequence[Object], talking: Sequence[Object], seconds: float) -> None:
        """Work on all `trainings` for some seconds, but send progress only for the `talking`."""
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            time.sleep(SEND_INTERVAL)
            for training in trainings:
                for participant in training["spec"]["participants"]:
                    if "site" in participant:
                        self._report(training, participant["name"], training in talking)

    def _report(self, training: Object, site: str, has_progress: bool) -> None:
        uid = training["metadata"]["uid"]
        offer = f"{uid}.{training['metadata']['name']}-train-1-{site}-1"
        if offer not in self._begun:
            if self._post(site, offer, json.dumps({"state": "Ready"}).encode()):
                self._begun.add(offer)
        elif has_progress:
            self.sent += self._post(site, f"{offer}/progress", build_record(uid, site))

    def _post(self, site: str, path: str, body: bytes) -> bool:
        """Whether the gateway has taken the body, which it does not before it offers the task."""
        url = f"http://{stages.locate_pod('', '')}:{self._port}/v1/offers/{path}"
        headers = {"Authorization": keys.authorization_header(site, self._keys[site])}
        return self._pool.request("POST", url, body=body, headers=headers).status == 204


def _build_site(name: str, key: str) -> Object:
    return {
        "apiVersion": "fedtrain.dev/v1alpha1",
        "kind": "FederatedSite",
        "metadata": {"name": name, "namespace": NAMESPACE},
        "spec": {"keys": [keys.hash_key(key)]},
    }


def _build_gateway_pod(port: int) -> Object:
    """The pod by which the operator finds the gateway. As a trainer, it is played for an hour."""
    labels = {"app.kubernetes.io/component": "gateway", "fedtrain.dev/role": "train"}
    container = {
        "name": "gateway",
        "image": "gateway",
        "command": [GATEWAY_MODULE],
        "ports": [{"name": "metrics", "containerPort": port}],
        "env": [{"name": name, "value": "1h"} for name in ("PLAYED_FOR", "PLAYED_UPTO")],
    }
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "gateway", "namespace": NAMESPACE, "labels": labels},
        "spec": {"containers": [container]},
    }
