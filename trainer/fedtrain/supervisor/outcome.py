"""The exit code and message of a container, decided from the outcomes that its ranks left.

torchrun exits with 1 for any failure of a rank. So fedtrain's excepthook writes an `Outcome` to a
file, and `fedtrain.launch` reads it.
"""

import contextlib
import json
import os
import re
import signal
import sys
import time
import traceback
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from types import TracebackType

from fedtrain.common import atomic, file_status
from fedtrain.contract import ADVANCED, OUTCOME_ENV, UNSAVED, Exit, Message, Role
from fedtrain.errors import FedtrainError
from fedtrain.log import PREFIX
from fedtrain.supervisor import gpu_errors

NO_SUBMIT = (
    "the script ended without rnd.submit(...): call it once in each round, as the last line inside "
    "the loop `for rnd in rounds(...)`"
)
NEVER_ENTERED = (
    "the script ended without entering rounds(...): loop over rounds(model) in every role"
)
TERMINATED = "Terminated"

_PUBLISHED = "-published"
_BUDGET = "-budget"
_READY = "-ready"
_UNSAVED = "-unsaved"
_ADVANCED = "-advanced"

_WATCHDOG = r"[Ww]atchdog caught collective operation timeout|Aborting process on rank \d+"
_LOST_TYPES = frozenset({"DistBackendError", "DistNetworkError", "DistStoreError"})
_LOST_TEXT = re.compile(
    r"Connection (closed|reset|refused)|closed by peer|Broken pipe|remote process exited"
    r"|failed to recv|[Ss]ocketPollConnect|NCCL communicator was aborted|Rendezvous\w*Error"
    r"|Timed out waiting \d+ms for (recv|send)|NCCL operation (failed|timed out)"
    rf"|{_WATCHDOG}"
    r"|(unhandled system error \(run with|report this issue to the) NCCL"
)
_EXCEPTION_LINE = re.compile(r"^([A-Za-z_][\w.]*(?:Error|Exception|Interrupt|Failure)): (.*)$")
_RANK_PREFIX = re.compile(r"^\[rank\d+\]: ?", re.MULTILINE)
_TORCHRUN_EXITCODE = re.compile(r"^\s+exitcode\s+: (-?\d+) ", re.MULTILINE)


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """The reason why a rank failed.

    at: time of the failure, in seconds of the machine's monotonic clock, to find the rank that
    failed first. lost_peers: whether the rank failed only because another rank was gone.
    """

    exit: int
    reason: str
    message: str
    rank: int = 0
    lost_peers: bool = False
    at: float = 0.0

    def write(self, *, overwrite: bool = True) -> None:
        """Write the outcome to a file with the prefix FEDTRAIN_OUTCOME, unless that is unset.

        overwrite: replace an earlier outcome of this rank.
        """
        prefix = os.environ.get(OUTCOME_ENV)
        if prefix is None:
            return
        path = Path(f"{prefix}.{self.rank}")
        if not overwrite and file_status.exists(path):
            return
        with contextlib.suppress(OSError):
            atomic.replace_file(path, json.dumps(asdict(self)))

    def withdraw(self) -> None:
        """Remove an outcome that was written in advance, because the rank has not failed."""
        if (prefix := os.environ.get(OUTCOME_ENV)) is not None:
            Path(f"{prefix}.{self.rank}").unlink(missing_ok=True)


def mark_published() -> None:
    """Write a file that tells `fedtrain.launch` that a result was published.

    The aggregator may delete the published receipt before the script ends.
    """
    _mark(_PUBLISHED)
    _unmark(_UNSAVED, _ADVANCED)


def mark_advanced() -> None:
    """Tell `fedtrain.launch` that the current task has saved a checkpoint."""
    _mark(_ADVANCED)


def mark_unsaved() -> None:
    """Tell `fedtrain.launch` that a round has begun, so that a stop could lose work."""
    _mark(_UNSAVED)


def mark_saved() -> None:
    """Take back `mark_unsaved`, because all of the round is in a checkpoint or a result."""
    _unmark(_UNSAVED)


def mark_budget() -> None:
    """Tell `fedtrain.launch`, which knows only a resident pod's first task, of a privacy budget."""
    _mark(_BUDGET)


def mark_ready() -> None:
    """Tell `fedtrain.launch` that all ranks of a probe have reached the first step."""
    _mark(_READY)


def _mark(suffix: str) -> None:
    prefix = os.environ.get(OUTCOME_ENV)
    if prefix is not None:
        with contextlib.suppress(OSError):
            Path(f"{prefix}{suffix}").touch()


def _unmark(*suffixes: str) -> None:
    if (prefix := os.environ.get(OUTCOME_ENV)) is not None:
        for suffix in suffixes:
            Path(f"{prefix}{suffix}").unlink(missing_ok=True)


def was_published(prefix: Path) -> bool:
    return file_status.exists(Path(f"{prefix}{_PUBLISHED}"))


def was_ready(prefix: Path | None) -> bool:
    return prefix is not None and file_status.exists(Path(f"{prefix}{_READY}"))


def read_flags(prefix: Path | None, *, is_stopped: bool, has_budget: bool) -> dict[str, bool]:
    """The result of a failed task. With a budget, a checkpoint would tell how far it got."""
    flags = {}
    if prefix is not None and is_stopped and file_status.exists(Path(f"{prefix}{_UNSAVED}")):
        flags[UNSAVED] = True
    if prefix is not None and not has_budget and file_status.exists(Path(f"{prefix}{_ADVANCED}")):
        flags[ADVANCED] = True
    return flags


def had_budget(prefix: Path | None) -> bool:
    return prefix is not None and file_status.exists(Path(f"{prefix}{_BUDGET}"))


def from_exception(error: BaseException, rank: int) -> Outcome:
    """Make the outcome of a rank that an uncaught exception ends."""
    at = time.monotonic()
    if isinstance(error, FedtrainError):
        reason, text = error.reason, str(error)
        lost = reason == gpu_errors.NCCL_FAILED and is_peer_failure(error)
        return Outcome(
            exit=error.exit, reason=reason, message=text, rank=rank, lost_peers=lost, at=at
        )
    location = _describe_location(error.__traceback__)
    for cause in _list_causes(error):
        text = gpu_errors.add_nccl_detail(f"{type(cause).__name__}: {cause}")
        if fault := gpu_errors.find_fault(text):
            message = fault.describe(text, location)
            return Outcome(
                exit=Exit.TRY_AGAIN, reason=fault.reason, message=message, rank=rank, at=at
            )
    lost = is_peer_failure(error)
    text = f"{type(error).__name__}: {error}{location}"
    reason = "PeersLost" if lost else "ScriptFailed"
    return Outcome(
        exit=Exit.TRY_AGAIN, reason=reason, message=text, rank=rank, lost_peers=lost, at=at
    )


def is_peer_failure(error: BaseException) -> bool:
    """Whether gloo, NCCL or torch's store raised this error because another rank was gone."""
    for cause in _list_causes(error):
        kind = type(cause).__name__
        if kind in _LOST_TYPES or (kind == "RuntimeError" and _LOST_TEXT.search(str(cause))):
            return True
    return False


def _list_causes(error: BaseException) -> list[BaseException]:
    """The error, the one that it was raised from, and so on."""
    causes = [error]
    while (cause := causes[-1].__cause__) is not None and cause not in causes:
        causes.append(cause)
    return causes


def _describe_location(tb: TracebackType | None) -> str:
    """The place of the error, such as " (train.py:123)", in the user's script if possible."""
    frames = traceback.extract_tb(tb)
    script = os.path.abspath(sys.argv[0]) if sys.argv and sys.argv[0] else ""
    own = [frame for frame in frames if os.path.abspath(frame.filename) == script]
    chosen = own or frames
    return f" ({os.path.basename(chosen[-1].filename)}:{chosen[-1].lineno})" if chosen else ""


def read_outcomes(prefix: Path) -> tuple[Outcome, ...]:
    """Read the outcomes of this node's ranks, the earliest first."""
    found = []
    for path in prefix.parent.glob(f"{prefix.name}.*"):
        with contextlib.suppress(OSError, ValueError, TypeError):
            found.append(Outcome(**json.loads(path.read_text())))
    return tuple(sorted(found, key=lambda outcome: (outcome.at, outcome.rank)))


@dataclass(frozen=True, slots=True, kw_only=True)
class CommandResult:
    """The facts about a command that ended without a receipt.

    code: the exit code, or minus the signal that killed the command. forwarded_signal: 0 if there
    was none. tail: the end of its standard error. node: this node's index among `nodes`.
    has_budget: whether any task of the command had a privacy budget.
    """

    role: Role
    code: int
    outcomes: Sequence[Outcome] = ()
    forwarded_signal: int = 0
    tail: str = ""
    nodes: int = 1
    node: int = 0
    has_budget: bool = False

    @property
    def root_cause(self) -> Outcome | None:
        return next((outcome for outcome in self.outcomes if not outcome.lost_peers), None)

    @property
    def killed_by(self) -> int:
        """The signal that killed the command or the first killed rank; 0 if there was none."""
        if self.code < 0:
            return -self.code
        if 128 < self.code < 128 + signal.NSIG:
            return self.code - 128
        by_rank = _TORCHRUN_EXITCODE.findall(self.tail)
        return max(0, -int(by_rank[-1])) if by_rank else 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Verdict:
    """The exit code and message of PID 1, the container's first process.

    linger: whether PID 1 waits before it exits, until the faulty pod has failed. is_interrupted:
    whether PID 1 got a signal, and the command left no result.
    """

    exit: Exit
    message: Message
    linger: bool = False
    is_interrupted: bool = False

    @classmethod
    def failure(cls, code: Exit, reason: str, message: str, *, linger: bool = False) -> Verdict:
        return cls(exit=code, message=Message(reason=reason, message=message), linger=linger)


def decide_verdict(result: CommandResult) -> Verdict:
    """Decide the exit code and message for a command that left no receipt, by the best evidence."""
    verdict = _weigh_evidence(result)
    if result.has_budget and verdict.message.reason == gpu_errors.OUT_OF_GPU_MEMORY:
        # A site sends the reason, and this one would tell that a long record was drawn.
        return Verdict.failure(verdict.exit, "ScriptFailed", verdict.message.message)
    return verdict


def _weigh_evidence(result: CommandResult) -> Verdict:
    cause = result.root_cause
    terminated = cause is not None and cause.reason == TERMINATED
    # A script that leaves the `rounds` loop early records the error NoSubmit. Ignore the error
    # NoSubmit if a signal killed the rank.
    unwound = cause is not None and cause.reason == "NoSubmit" and result.killed_by
    if cause is not None and not unwound and (terminated or not result.forwarded_signal):
        message = f"rank {cause.rank}: {cause.message}" if cause.rank else cause.message
        # Let the evicted pod fail first: an eviction does not count against the retries, but this
        # pod's failure would.
        linger = terminated and not result.forwarded_signal and result.nodes > 1
        return Verdict.failure(Exit(cause.exit), cause.reason, message, linger=linger)
    if result.code == 0:
        if result.node != 0:
            return Verdict(exit=Exit.OK, message=Message(message=f"node {result.node} is done"))
        message = NO_SUBMIT if result.role.traits.trains else NEVER_ENTERED
        return Verdict.failure(Exit.CONTRACT, "NoSubmit", message)
    if result.forwarded_signal:
        name = signal.Signals(result.forwarded_signal).name
        return Verdict.failure(Exit.TRY_AGAIN, TERMINATED, f"stopped by {name} before it finished")
    if result.code == 127:
        message = "command not found; check that the image contains it"
        return Verdict.failure(Exit.CONTRACT, "CommandNotFound", message)
    return _decide_without_outcome(result)


def _decide_without_outcome(result: CommandResult) -> Verdict:
    killed, lost = result.killed_by, result.outcomes[0].message if result.outcomes else ""
    exception = _last_exception(result.tail)
    last = exception.partition("\n")[0]
    # NCCL's watchdog logs its error and aborts, without an exception in Python.
    error = result.tail if killed == signal.SIGABRT else "" if killed or lost else exception
    fault = gpu_errors.find_fault(error)
    if fault and (not killed or fault.reason == gpu_errors.NCCL_FAILED):
        return Verdict.failure(Exit.TRY_AGAIN, fault.reason, fault.describe(error))
    unfinished = [one for one in result.outcomes if one.reason == gpu_errors.NCCL_FAILED]
    if unfinished and killed != signal.SIGKILL:
        # The first all-reduce failed, and no rank of this node knows why. Another node may.
        reason, message = unfinished[0].reason, unfinished[0].message
        return Verdict.failure(Exit.TRY_AGAIN, reason, message, linger=result.nodes > 1)
    if killed == signal.SIGABRT and result.nodes == 1 and re.search(_WATCHDOG, result.tail):
        return Verdict.failure(Exit.TRY_AGAIN, gpu_errors.NCCL_FAILED, gpu_errors.ABORTED)
    if result.nodes > 1 and not killed and not lost and _LOST_TEXT.search(last):
        lost = last
    if killed == signal.SIGABRT and result.nodes > 1 and _LOST_TEXT.search(result.tail):
        killed, lost = 0, "NCCL's watchdog ended the process"
    if killed:
        name = signal.Signals(killed).name if killed in set(signal.Signals) else str(killed)
        hint = " (out of memory?)" if killed == signal.SIGKILL else ""
        return Verdict.failure(
            Exit.TRY_AGAIN, "ScriptKilled", f"a process was killed by {name}{hint}"
        )
    if lost:
        message = f"lost the connection to another rank: {lost}"
        return Verdict.failure(Exit.TRY_AGAIN, "PeersLost", message, linger=result.nodes > 1)
    return Verdict.failure(Exit.TRY_AGAIN, "ScriptFailed", last or _last_error_line(result))


def _last_error_line(result: CommandResult) -> str:
    """The error line of argparse, or the last line of the log, for a failure without exception."""
    lines = [line.strip() for line in result.tail.splitlines() if line.strip(" =-")]
    lines = [line for line in lines if not line.startswith(PREFIX)]
    errors = [line for line in lines if ": error: " in line]
    last = (errors or lines)[-1:]
    return ": ".join([f"the command exited with {result.code}", *last])


def _last_exception(tail: str) -> str:
    """The log from the script's last error line on, such as "ValueError: text", if the script
    failed very early."""
    lines = _RANK_PREFIX.sub("", tail).splitlines()
    for number in reversed(range(len(lines))):
        match = _EXCEPTION_LINE.match(lines[number])
        # NCCL's errors continue with a line such as "ncclSystemError: text".
        if match and "ChildFailedError" not in match[1] and not match[1].startswith("nccl"):
            return "\n".join(lines[number:])
    return ""
