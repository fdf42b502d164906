"""Handles the agent's failed requests; the next poll repeats those that are still needed."""

import functools
from collections.abc import Callable
from concurrent.futures import Future
from http import HTTPStatus

from fedoperator.sites.agent.state import Agent
from fedoperator.sites.agent.steps import JOB_REFUSED
from fedoperator.sites.agent.transfers import classify_error
from fedoperator.sites.agent.transport import errors
from fedoperator.sites.agent.transport.retry_pacing import MAX_POLL_DELAY

RETRY_DELAY = 30.0
"""Seconds before repeating a request that was rejected or failed locally."""
GATEWAY, REPORTS = "gateway", "reports"
"""Terminal topics for the list of offers, which also names its request, and for reports."""
_RETRYING = f"retrying at least every {MAX_POLL_DELAY:g} s"


def track_request[T](
    agent: Agent, name: str, future: Future[T], then: Callable[[T], object], transfer_of: str = ""
) -> None:
    """Handle a request's outcome in a later poll. For a transfer, pass the offer's id."""

    def on_success(result: T) -> None:
        if transfer_of:
            record = agent.records[transfer_of]
            # A task may be refused between the arrival of its model and this callback.
            if record.problem is not None and record.problem.reason != JOB_REFUSED:
                record.problem = None
        then(result)

    on_error = functools.partial(_handle_error, agent, name, transfer_of)
    agent.requests.add(name, future, on_success, on_error)


def _handle_error(agent: Agent, name: str, transfer_of: str, error: BaseException) -> None:
    terminal, retrying = agent.terminal, f"{error}; {_RETRYING}"
    was_cut_short = isinstance(error, errors.GatewayAway) and bool(agent.cursor)
    agent.is_cut_off |= name == GATEWAY and not was_cut_short
    match error:
        case errors.RequestCancelled():
            pass
        case errors.SecondAgent():
            agent.duplicate_error = str(error)
        case errors.GatewayAway() if name == GATEWAY and was_cut_short:
            # A proxy may only have cut the wait short, so ask for an answer that comes at once.
            agent.cursor = ""
        case errors.GatewayRejected(retryable=True):
            terminal.set_status(GATEWAY if name == GATEWAY else REPORTS, retrying)
        case errors.GatewayAway():
            terminal.set_status(GATEWAY, agent.results.explain_absence(retrying))
        case errors.GatewayUnavailable():  # the client delays the next request
            terminal.set_status(GATEWAY, retrying)
            if isinstance(error, errors.KeyRefused) and (message := agent.on_key_refused()):
                terminal.log(message)
        case errors.GatewayRejected(status=HTTPStatus.GONE) if agent.tasks is not None:
            agent.tasks.pop(transfer_of or name, None)
            agent.early.pop(transfer_of or name, None)
        case _ if transfer_of:
            agent.records[transfer_of].problem = classify_error(error)
            agent.requests.delay(name, RETRY_DELAY)
        case errors.GatewayRejected():
            terminal.log(str(error))
            agent.requests.delay(name, RETRY_DELAY)
        case _:
            raise error
