"""`fedtrain watch NAME` on a cluster: follow a training through lost connections and expired
watches."""

import time
from collections.abc import Iterator

from fedoperator.api.training import Training
from fedoperator.cli.commands.watch.render import ProgressPrinter
from fedoperator.client import kube
from fedoperator.client.source import ClusterSource, TrainingNotFoundError
from fedoperator.common.errors import UsageError
from fedoperator.local.console import Console

_STREAM_SECONDS = 60
"""Seconds after which the API server ends a watch of the training. Before the next watch, `fedtrain
watch` reads the training again, which shows changes whose events were lost."""
_MIN_DELAY = 0.2
"""Seconds before the next watch, or before the next read of a training that does not exist yet."""
_MAX_DELAY = 30.0


def run(found: ClusterSource, output: Console, *, wait: bool) -> int:
    """Print the training's progress. Returns the exit code once the training is over.

    wait: whether to wait for a training that does not exist yet. If a request fails before the
    training was read once, `run` raises Refused. If the connection to the API server is lost later,
    `run` tries again until it succeeds.
    """
    found.server.retry_timeout = 0.0  # `run` itself repeats failed requests
    printer = ProgressPrinter(output, found.get_round)
    seen, pause = False, 0.0
    while True:
        try:
            for training in _watch_training(found):
                seen = True
                code = printer.update(training)
                if code is not None:
                    return code
            pause = 0.0
        except TrainingNotFoundError as missing:
            if seen:
                who = f"FederatedTraining {found.name}"
                raise UsageError(f"{who} was deleted {found.location}") from missing
            if not wait:
                raise
        except kube.ApiError as error:
            if not seen or not error.retryable:
                raise
            if not pause:
                output.warn("the connection to the API server is lost; trying again")
            pause = min(max(pause * 2, 1.0), _MAX_DELAY)
        time.sleep(max(pause, _MIN_DELAY))


def _watch_training(found: ClusterSource) -> Iterator[Training]:
    """The training as it is now and after each change, until the watch ends or the training is
    deleted.

    Each watch begins with the current state of the training. A watch that continues from an old
    resourceVersion could fail, because the API server forgets old changes.
    """
    training = found.get_training()
    yield training
    query = {"watch": "true", "timeoutSeconds": str(_STREAM_SECONDS)}
    query |= {"fieldSelector": f"metadata.name={found.name}"}
    path, read_timeout = found.server.resource_path(), _STREAM_SECONDS + 30
    for line in found.server.stream_lines(path, read_timeout, **query):
        event = kube.parse_object(line)
        if event["type"] not in ("ADDED", "MODIFIED"):
            return  # `run` then reads the training, which shows a deletion or an error
        yield found.parse_training(event["object"])
