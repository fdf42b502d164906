"""`fedtrain track --all`: log every training to MLflow or TensorBoard, with read-only access.

It polls the trainings' metadata and reads only those that changed. Results stay in the
FederatedRounds, so nothing is lost while this process or a tracker is down.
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
from fedoperator.client.training_reader import ClusterSource, TrainingNotFoundError
from fedoperator.common import logfmt
from fedoperator.common.errors import UsageError
from fedoperator.kube import rest
from fedoperator.tracking import run_data
from fedoperator.tracking.mlflow import MlflowTracker
from fedoperator.tracking.retrying import Output, RetryingTracker
from fedoperator.tracking.run_data import TrackedRun
from fedoperator.tracking.sync import TrackerRejected
from fedoperator.tracking.tensorboard import TensorBoardTracker

POLL_INTERVAL = 10.0
_METADATA_FIELDS = ("uid", "resourceVersion", "generation")
"""The only metadata kept in memory, because a training can carry a megabyte of annotations."""
Key = tuple[str, str]

log = logging.getLogger("fedoperator.tracker")
OUTPUT = Output(info=log.info, warn=log.warning)


def run(options: argparse.Namespace) -> int:
    """Track all trainings until SIGTERM. Raises UsageError if tracking cannot start."""
    logfmt.configure("INFO")
    one_training.silence_client_logs()
    uri, logdir = options.mlflow or os.environ.get(one_training.URI_ENV), options.tensorboard
    trackers = {}
    try:
        if uri:
            mlflow = MlflowTracker(uri, per_namespace=True)
            trackers["mlflow"] = RetryingTracker("MLflow", mlflow, OUTPUT)
        if logdir is not None:
            tensorboard = TensorBoardTracker(logdir, per_namespace=True)
            trackers["tensorboard"] = RetryingTracker("TensorBoard", tensorboard, OUTPUT)
    except TrackerRejected as error:
        raise UsageError(str(error)) from error
    if not trackers:
        raise UsageError(
            f"no tracker configured; use --mlflow URI (or {one_training.URI_ENV}) or "
            "--tensorboard DIR"
        )
    client = kube.KubeClient(options.namespace, options.kubeconfig, options.context)
    service = TrackingService(client, all_namespaces=options.all_namespaces, trackers=trackers)
    signal.signal(signal.SIGTERM, _stop)
    log.info("tracks", extra={"trackers": ",".join(trackers), "namespace": service.namespace})
    while True:
        service.poll()
        time.sleep(POLL_INTERVAL)


def _stop(*_: object) -> None:
    """Exit immediately, even mid-request; the next process sends whatever is missing."""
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
        """The uid and resourceVersion at which each training was last fully sent."""
        self._untracked: dict[Key, tuple[str, int]] = {}
        """The uid and generation of trainings without a tracker, skipped until they change."""
        self._runs: dict[Key, dict[str, TrackedRun]] = {}
        """Training → tracker → the tracker's run that gets the training's rounds."""
        self._unconfigured: dict[Key, set[str]] = {}
        """Trackers that a training asks for but this process lacks, so that we warn only once."""
        self._disconnected = False

    def poll(self) -> None:
        """Send all new rounds. API server and tracker errors are logged, not raised."""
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
        # Ending a run needs no parameters or tags, and for 1,000 trainings they take much memory.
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
        """End the runs of a training that was deleted or changed its tracker, uid or experiment."""
        for kind, before in list(self._runs.get(key, {}).items()):
            after = now.get(kind)
            if after and (after.uid, after.experiment) == (before.uid, before.experiment):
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
        """The metadata of all trainings, without their specs. Raises ApiError."""
        scope = f"/namespaces/{self.namespace}" if self.namespace else ""
        found = self._server.list_metadata(f"{rest.FEDTRAIN_GROUP}{scope}/{training_api.PLURAL}")
        return {
            (meta["namespace"], meta["name"]): {n: meta[n] for n in _METADATA_FIELDS if n in meta}
            for meta in found
        }


def _describe_error(error: Exception) -> str:
    return str(error) if isinstance(error, UsageError) else f"{type(error).__name__}: {error}"
