"""`fedtrain track --all`: send the rounds of all trainings to MLflow or TensorBoard, without
writing to the cluster.

`fedtrain track --all` lists the metadata of all trainings every few seconds, and reads the
trainings that changed. The FederatedRounds on the cluster keep all results, so no result is lost
while `fedtrain track` or a tracker (MLflow, TensorBoard) is down.
"""

import argparse
import functools
import logging
import os
import signal
import sys
import time
from dataclasses import replace
from typing import Any

from fedoperator.api import training as training_api
from fedoperator.cli.commands.track import one_training
from fedoperator.client import kube
from fedoperator.client.source import ClusterSource, TrainingNotFoundError
from fedoperator.common import logfmt
from fedoperator.common.errors import UsageError
from fedoperator.tracking import run_data
from fedoperator.tracking.retrying import Output, RetryingTracker
from fedoperator.tracking.run_data import TrackedRun
from fedoperator.tracking.sync import TrackerRejected

POLL_INTERVAL = 10.0
_METADATA_FIELDS = ("uid", "resourceVersion", "generation")
"""The only fields of a training's metadata that `TrackingService` keeps in memory, because users may add a
megabyte of annotations."""
Key = tuple[str, str]

log = logging.getLogger("fedoperator.tracker")
OUTPUT = Output(info=log.info, warn=log.warning)


def run(options: argparse.Namespace) -> int:
    """Send the rounds of all trainings to the trackers until SIGTERM. Raises Refused if the
    tracking cannot start."""
    logfmt.configure("INFO")
    one_training.silence_client_logs()
    uri, logdir = options.mlflow or os.environ.get(one_training.URI_ENV), options.tensorboard
    trackers = {}
    try:
        if uri:
            trackers["mlflow"] = RetryingTracker(
                *one_training.create_mlflow(uri, per_namespace=True), OUTPUT
            )
        if logdir is not None:
            trackers["tensorboard"] = RetryingTracker(
                *one_training.create_tensorboard(logdir, per_namespace=True), OUTPUT
            )
    except TrackerRejected as error:
        raise UsageError(str(error)) from error
    if not trackers:
        raise UsageError(
            f"no tracker is named; use --mlflow URI (or {one_training.URI_ENV}), --tensorboard DIR"
        )
    client = kube.KubeClient(options.namespace, options.kubeconfig, options.context)
    service = TrackingService(client, all_namespaces=options.all_namespaces, trackers=trackers)
    signal.signal(signal.SIGTERM, _stop)
    log.info("tracks", extra={"trackers": ",".join(trackers), "namespace": service.namespace})
    while True:
        service.poll()
        time.sleep(POLL_INTERVAL)


def _stop(*_: object) -> None:
    """End this `fedtrain track --all` at once, even while it sends data. The next `fedtrain track
    --all` sends the missing part of the data."""
    sys.exit(0)


class TrackingService:
    """Sends the rounds of all trainings in a namespace, or on a cluster, to the trackers."""

    def __init__(
        self, client: kube.KubeClient, *, all_namespaces: bool, trackers: dict[str, RetryingTracker]
    ) -> None:
        self._server = client
        self._server.retry_timeout = 0.0  # the next `poll` repeats failed requests
        self._trackers = trackers
        self.namespace = "" if all_namespaces else client.namespace
        self._synced: dict[Key, tuple[str, str]] = {}
        """Training → its uid and resourceVersion at the time when all its finished rounds had been
        sent."""
        self._untracked: dict[Key, tuple[str, int]] = {}
        """Training whose spec names no tracker → its uid and generation. `TrackingService` reads a
        training without a tracker again only when the training's spec has changed."""
        self._runs: dict[Key, dict[str, TrackedRun]] = {}
        """Training → tracker → the tracker's run that gets the training's rounds."""
        self._unconfigured: dict[Key, set[str]] = {}
        """Training → the trackers that the training's spec.tracking names, but that this process
        was not given. `TrackingService` reports each missing tracker once."""
        self._disconnected = False

    def poll(self) -> None:
        """Send the new rounds of all trainings to the trackers. If the API server or a tracker
        fails, `poll` logs the error and raises no exception."""
        try:
            listed = self._list_trainings()
            for key, meta in sorted(listed.items()):
                try:
                    self._sync_training(key, meta)
                except kube.ApiError:
                    raise
                except Exception as error:  # an error must not stop the tracking of other trainings
                    log.warning("%s/%s is not tracked: %s", *key, _describe_error(error))
                    self._synced[key] = (meta["uid"], meta["resourceVersion"])
            for key in self._runs.keys() - listed.keys():
                self._end_stale_runs(key, {})
            for known in (self._synced, self._untracked, self._unconfigured):
                for key in known.keys() - listed.keys():
                    del known[key]
        except kube.ApiError as refused:
            if not self._disconnected:
                log.warning("%s; trying again", refused)
            self._disconnected = True
            return
        self._disconnected = False

    def _sync_training(self, key: Key, meta: dict[str, Any]) -> None:
        seen = (meta["uid"], meta["resourceVersion"])
        spec_version = (meta["uid"], meta.get("generation", 1))
        if self._synced.get(key) == seen or self._untracked.get(key) == spec_version:
            return
        namespace, name = key
        found = ClusterSource(self._server.with_namespace(namespace), name)
        try:
            training = found.get_training()
        except TrainingNotFoundError:
            return  # the training was deleted since `_list_trainings` found it
        configured = training.spec.tracking
        wanted = [kind for kind in ("mlflow", "tensorboard") if getattr(configured, kind, None)]
        wanted = [] if training.deleting and not training.status.terminal else wanted
        # Keep a tracker's run in memory without its parameters and tags, which would take much
        # memory for 1,000 trainings. To end a run in a tracker, `TrackingService` needs no parameters or
        # tags.
        run = replace(run_data.build_run(training), params={}, tags={})
        self._end_stale_runs(key, {kind: run for kind in wanted if kind in self._trackers})
        if not wanted:
            self._untracked[key] = spec_version
            return
        done = True
        for kind in wanted:
            if kind not in self._trackers:
                self._warn_unconfigured(key, kind)
                continue
            get_round = functools.partial(found.get_round, training)
            done &= self._trackers[kind].update(training, get_round)
        if done:
            self._synced[key] = seen

    def _end_stale_runs(self, key: Key, now: dict[str, TrackedRun]) -> None:
        """End a training's runs in trackers that get no more data, because the training was deleted
        or has another tracker, uid or experiment."""
        for kind, before in list(self._runs.get(key, {}).items()):
            after = now.get(kind)
            same = after is not None and (after.uid, after.experiment) == (
                before.uid,
                before.experiment,
            )
            if same:
                continue
            if before.state != "Running":
                self._trackers[kind].forget(before.uid)
            elif not self._trackers[kind].abandon(before):
                now.setdefault(kind, before)  # the next `poll` tries again to end the tracker's run
        if now:
            self._runs[key] = now
        else:
            self._runs.pop(key, None)

    def _warn_unconfigured(self, key: Key, kind: str) -> None:
        warned = self._unconfigured.setdefault(key, set())
        if kind not in warned:
            warned.add(kind)
            log.warning("%s/%s asks for %s, which is not set up here", *key, kind)

    def _list_trainings(self) -> dict[Key, dict[str, Any]]:
        """The metadata of all trainings, without their specs. Raises Unserved."""
        scope = f"/namespaces/{self.namespace}" if self.namespace else ""
        found = self._server.list_metadata(f"{kube.GROUP_PATH}{scope}/{training_api.PLURAL}")
        return {
            (meta["namespace"], meta["name"]): {n: meta[n] for n in _METADATA_FIELDS if n in meta}
            for meta in found
        }


def _describe_error(error: Exception) -> str:
    return str(error) if isinstance(error, UsageError) else f"{type(error).__name__}: {error}"
