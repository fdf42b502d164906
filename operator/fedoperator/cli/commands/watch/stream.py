"""Watches a training on a cluster, surviving lost connections and expired watches."""

import time
from collections.abc import Iterator

from fedoperator.api.training import Training
from fedoperator.cli.commands.watch.render import FormatEnd, ProgressPrinter
from fedoperator.cli.commands.watch.sites import SitePrinter
from fedoperator.client import kube
from fedoperator.client.training_reader import ClusterSource, TrainingNotFoundError
from fedoperator.common import backoff
from fedoperator.common.errors import UsageError
from fedoperator.local.console import Console
from fedoperator.report.text import sites_table

_STREAM_SECONDS = 60
"""Duration of one watch. Rereading the training in between makes up for any lost events."""
_SITES_SECONDS = 10
"""Duration of one watch if the training has sites, whose changes cause no event."""
_MIN_DELAY = 0.2
"""Seconds before the next watch, or before the next read of a training that does not exist yet."""
_MAX_DELAY = 30.0


def run(
    found: ClusterSource,
    output: Console,
    format_end: FormatEnd,
    *,
    wait: bool,
) -> int:
    """Print the training's progress until it ends, and return the exit code.

    With `wait`, the training need not exist yet. Connection errors are fatal until it has been read
    once, and are retried indefinitely after that.
    """
    found.server.retry_timeout = 0.0  # `run` itself repeats failed requests
    sites = SitePrinter(output, found, _SITES_SECONDS / 2)
    printer = ProgressPrinter(output, found.get_round, sites.update, format_end, found.list_rounds)
    seen, failures = False, 0
    while True:
        try:
            for training in _watch_training(found):
                seen = True
                code = printer.update(training)
                if code is not None:
                    return code
            failures = 0
        except TrainingNotFoundError as missing:
            if seen:
                who = f"FederatedTraining {found.name}"
                raise UsageError(f"{who} was deleted {found.location}") from missing
            if not wait:
                raise
        except kube.ApiError as error:
            if not seen or not error.retryable:
                raise
            if not failures:
                output.warn("lost the connection to the API server; retrying")
            failures += 1
        time.sleep(backoff.delay(failures, 1.0, _MAX_DELAY) if failures else _MIN_DELAY)


def _watch_training(found: ClusterSource) -> Iterator[Training]:
    """Yield the training now and after each change, until the watch ends or it is deleted. We
    always start from the current state, because an old resourceVersion may have expired."""
    training = found.get_training()
    yield training
    seconds = _SITES_SECONDS if sites_table.list_names(training) else _STREAM_SECONDS
    query = {"watch": "true", "timeoutSeconds": str(seconds)}
    query |= {"fieldSelector": f"metadata.name={found.name}"}
    path, read_timeout = found.server.resource_path(), _STREAM_SECONDS + 30
    for line in found.server.stream_lines(path, read_timeout, **query):
        event = kube.parse_object(line)
        if event["type"] not in ("ADDED", "MODIFIED"):
            return  # `run` then reads the training, which shows a deletion or an error
        yield found.parse_training(event["object"])
