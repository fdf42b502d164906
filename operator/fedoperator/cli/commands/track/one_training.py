"""`fedtrain track NAME`: send the rounds of a training to MLflow or TensorBoard."""

import argparse
import functools
import logging
import os
import signal
import sys
import time

from fedoperator.api.training import Training
from fedoperator.client import training_reader
from fedoperator.common.errors import UsageError
from fedoperator.tracking import WARNING_PREFIX
from fedoperator.tracking.mlflow import MlflowTracker, redact
from fedoperator.tracking.retrying import Output, RetryingTracker
from fedoperator.tracking.sync import Sink, TrackerRejected
from fedoperator.tracking.tensorboard import TensorBoardTracker

URI_ENV = "MLFLOW_TRACKING_URI"
"""The environment variable with the address of the MLflow server, which MLflow itself uses, too."""
POLL_INTERVAL = 1.0
"""Seconds between two reads of the training."""
FLUSH_TIMEOUT = 5.0
"""Seconds to keep trying an unavailable tracker after the training has ended."""


def run(options: argparse.Namespace) -> int:
    """Send the training's rounds to its trackers. Returns 0 if all were sent, else 1."""
    silence_client_logs()
    try:
        return _follow(options)
    except (UsageError, TrackerRejected) as error:
        raise UsageError(f"{WARNING_PREFIX}{error}") from error


def silence_client_logs() -> None:
    """Hide MLflow's warning for each failed request, since we report failures ourselves."""
    for noisy in ("urllib3", "mlflow"):
        logging.getLogger(noisy).setLevel(logging.ERROR)


def _follow(options: argparse.Namespace) -> int:
    """Send a training's rounds to its trackers, once or until the training is over."""
    found = training_reader.resolve(options.name, options)
    training = found.get_training()
    trackers = _create_trackers(options, training, found)
    signals: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
    last_seen: Training | None = None
    done, deadline = False, float("inf")
    while True:
        last = bool(signals) or not options.follow
        if not done or training != last_seen:
            get_round = functools.partial(found.get_round, training)
            sent = [tracker.update(training, get_round) for tracker in trackers]
            done = all(sent)
            last_seen = training
        if training.status.terminal:
            deadline = min(deadline, time.monotonic() + FLUSH_TIMEOUT)
        if last or (training.status.terminal and (done or time.monotonic() > deadline)):
            break
        time.sleep(POLL_INTERVAL)
        training = found.get_training()
    if not done:
        given = {"mlflow": options.mlflow, "tensorboard": options.tensorboard}
        parts = [f"fedtrain track {options.name}"]
        parts += [f"--{name} {redact(str(value))}" for name, value in given.items() if value]
        OUTPUT.warn(f"not everything was sent; `{' '.join(parts)}` sends the rest")
    return 0 if done else 1


def _create_trackers(
    options: argparse.Namespace, training: Training, found: training_reader.Source
) -> list[RetryingTracker]:
    """The trackers given by flags, or else those in spec.tracking."""
    per_namespace = isinstance(found, training_reader.ClusterSource)
    uri, logdir, experiment = options.mlflow, options.tensorboard, options.experiment
    missing = []
    if uri is None and logdir is None:
        configured = training.spec.tracking
        if configured is None:
            raise UsageError(
                "no tracker configured; use --mlflow URI, --tensorboard DIR or spec.tracking"
            )
        if configured.mlflow is not None:
            uri = os.environ.get(URI_ENV)
            missing += [] if uri else [f"spec.tracking.mlflow: no server configured; set {URI_ENV}"]
        if configured.tensorboard is not None and isinstance(found, training_reader.LocalSource):
            logdir = found.folder.root / "tensorboard"
        elif configured.tensorboard is not None:
            missing.append("spec.tracking.tensorboard: no log directory; add --tensorboard DIR")
    sinks: dict[str, Sink] = {}
    try:
        if uri:
            sinks["MLflow"] = MlflowTracker(uri, per_namespace=per_namespace, experiment=experiment)
    except TrackerRejected as error:
        missing.append(str(error))
    try:
        if logdir:
            sinks["TensorBoard"] = TensorBoardTracker(logdir, per_namespace=per_namespace)
    except TrackerRejected as error:
        missing.append(str(error))
    for message in missing if sinks else []:
        OUTPUT.warn(message)
    if not sinks:
        raise UsageError("; ".join(missing))
    return [RetryingTracker(name, sink, OUTPUT) for name, sink in sinks.items()]


OUTPUT = Output(
    info=lambda line: print(line, flush=True),
    warn=lambda line: print(f"{WARNING_PREFIX}{line}", file=sys.stderr, flush=True),
)
