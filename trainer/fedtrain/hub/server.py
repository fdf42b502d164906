"""The hub, which sends tasks to a training's resident pods and collects their reports.

With `spec.pods: Resident`, the pod that prepared the exchange volume stays on as the hub. It mounts
the whole volume, runs no user code, and opens no connections. Once a peer has authenticated (see
`fedtrain.hub.client`), each message is a line of JSON:

    A participant sends {"report": id, state, result}, for its own tasks only.
    An operator sends {"tasks": {id: {carrier, task}}, "open", "idleTimeout", "round", "over"}.
    The hub sends {"task": ...} and {"end": 1} to participants.
    The hub sends {"reports": {id: ...}} to operators.
    Everyone sends {"beat": 1} as a heartbeat.

A Job's first task comes with the Job, and the operator always sends the complete list of further
ones. The hub stores nothing that its peers cannot send again, so a crash costs only a restart. It
runs the aggregator's tasks itself, in `aggregator_worker`. If participants do not mount the volume,
it also runs `file_server`, which accepts the outputs of the tasks whose ids are in "open".
"""

import asyncio
import json
import os
import signal
import time
from collections import defaultdict
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from fedtrain.common.job_log import log
from fedtrain.contract import (
    CARRIER_ENV,
    FILES_ENV,
    HUB_BEAT,
    HUB_ENV,
    HUB_FILE,
    HUB_LINE_LIMIT,
    HUB_REPORTS_EACH,
    HUB_SILENCE,
    HUB_TOKEN_ENV,
    MOUNT,
    ROOT_ENV,
    TASK_ENV,
    Exit,
    Message,
    decode_task,
    format_task_id,
    parse_task_id,
    resident_of_task,
    select_retained_tasks,
    task_id,
)
from fedtrain.errors import ContractError, FedtrainError, TryAgain
from fedtrain.hub.aggregator_worker import AggregatorWorker, build_report
from fedtrain.hub.client import Authenticator
from fedtrain.hub.idle_pods import IdlePods
from fedtrain.hub.message_reader import (
    MAX_BRACKETS,
    PARTICIPANT_LINE_LIMIT,
    READ_SIZE,
    Handshakes,
    MessageReader,
    parse_message,
)
lazy from fedtrain.hub.file_server import FileServerProcess

MAX_CONNECTIONS = 1024
"""Limit for the connections of one participant, which needs one connection for each rank."""

REPORT_LIMIT = 4 * 1024
"""Limit for a participant's report, in bytes, as the hub forwards the report to operators.

A report with forty metrics takes three quarters of REPORT_LIMIT. One message to an operator has
room for AT_ONCE reports of REPORT_LIMIT bytes.
"""

SEND_BUFFER_LIMIT = 64 * 1024 * 1024
"""Bytes that may queue up for a slow receiver before the hub closes the connection.

A new operator gets all reports at once, which for a thousand participants takes half of this.
"""

MAX_UNAUTHENTICATED = 512
"""Limit for unauthenticated connections; beyond this limit the hub closes the oldest connection."""

REPORTS_PER_MESSAGE = 100
"""Number of reports in one message to an operator that has just connected."""

DISCONNECT_SECONDS = 30.0
"""Longest time, in seconds, that the hub waits for participants to disconnect before it stops."""
_O_TOKEN = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC

TryTask = Callable[[Mapping[str, str]], tuple[Exit, Message]]
"""A function that does the task in `FEDTRAIN_TASK`, and returns an exit code and a message."""


def run_hub(environment: Mapping[str, str], prepared: Message, try_task: TryTask) -> Message:
    """Run the hub until the operator says that the training is over.

    Raises ContractError if the address or token is invalid, OSError if the hub cannot listen,
    TryAgain after SIGTERM, and the error with which its file server has ended.
    """
    address = environment[HUB_ENV]
    name, _, port = address.rpartition(":")
    if not port.isdigit():
        raise ContractError("BadTask", f"{HUB_ENV} is {address!r}, not host:port")
    token = environment.get(HUB_TOKEN_ENV, "")
    if len(token) < 16:
        raise ContractError("BadTask", f"{HUB_TOKEN_ENV} needs 16 characters or more")
    # In a pod, `name` is the name of a Service, so listen on all addresses. Under `fedtrain run`,
    # each hub has a local address of its own.
    host = name if name.startswith("127.") or name == "localhost" else None
    root = Path(environment.get(ROOT_ENV, MOUNT))
    hub = Hub(root, token, environment, try_task)
    hub.report_first_task(environment[TASK_ENV], prepared)
    if FILES_ENV in environment:
        hub.files = FileServerProcess(environment, root, host)
    try:
        failure = asyncio.run(hub.serve(host, int(port)))
    finally:
        hub.close()
    if failure is not None:
        raise failure
    return Message(message="the training is over")


@dataclass(eq=False, slots=True)
class Connection:
    """An authenticated participant, or an operator if `participant` is empty."""

    writer: asyncio.StreamWriter
    auth: Authenticator
    participant: str
    carrier: str
    sent_tasks: set[str] = field(default_factory=set)

    def send(self, message: Mapping[str, Any]) -> None:
        if self.writer.transport.get_write_buffer_size() > SEND_BUFFER_LIMIT:
            self.writer.transport.abort()
        elif not self.writer.is_closing():
            self.writer.write(self.auth.sign(json.dumps(message).encode()))


class Hub:
    """Serves the training in `root`, and runs aggregator tasks with `try_task` in `environment`."""

    def __init__(
        self, root: Path, token: str, environment: Mapping[str, str], try_task: TryTask
    ) -> None:
        self.root = root
        self.files: FileServerProcess | None = None
        self._try_task = try_task
        self._token = token.encode()
        self._environment = {k: v for k, v in environment.items() if k != HUB_TOKEN_ENV}
        self._carrier = environment.get(CARRIER_ENV, "")
        self._tasks: dict[str, dict[str, str]] = {}
        self._idle = IdlePods()
        self._idle_timeout: float | None = None
        self._over = False
        self._reports: dict[str, dict[str, Any]] = {}
        self._handshakes = Handshakes(MAX_UNAUTHENTICATED)
        self._participants: set[Connection] = set()
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._operators: set[Connection] = set()
        self._worker = AggregatorWorker(self._run_task, self._store_own_report)
        self._stop = asyncio.Event()
        self._disconnected_at = -HUB_SILENCE
        """When a participant's connection last broke; it may be about to reconnect."""
        self._failure: FedtrainError | None = None

    def report_first_task(self, task: str, message: Message) -> None:
        """Report to the operator that the first task of the hub's process is done."""
        self._store_own_report(task_id(decode_task(task)), build_report(Exit.OK, message))

    async def serve(self, host: str | None, port: int) -> FedtrainError | None:
        """Run the hub until the training is over, or else return why it had to stop."""
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(
            signal.SIGTERM, self._fail, TryAgain("Terminated", "stopped by SIGTERM")
        )
        if (files := self.files) is not None:
            loop.add_reader(files.child.pipe, lambda: self._fail(files.explain_exit()))
        server = await asyncio.start_server(
            self._handle_connection, host, port, limit=READ_SIZE, reuse_address=True
        )
        async with server:
            log(f"the hub is listening on port {port}")
            beat = loop.create_task(self._send_heartbeats())
            await self._stop.wait()
            beat.cancel()
            for peer in (*self._participants, *self._operators):
                peer.writer.close()
        return self._failure

    def close(self) -> None:
        self._worker.kill()
        if self.files is not None:
            self.files.child.kill()

    def _fail(self, error: FedtrainError) -> None:
        self._failure = self._failure or error
        self._stop.set()

    async def _send_heartbeats(self) -> None:
        while True:
            await asyncio.sleep(HUB_BEAT)
            now, timeout = time.monotonic(), self._idle_timeout
            for task in self._idle.expire(self._reports, self._tasks, timeout, now):
                if not self._reports[task].get("expired"):
                    self._reports[task]["expired"] = True
                    self._forward(task)
            for peer in (*self._participants, *self._operators):
                peer.send({"end": 1} if self._should_stop(peer) else {"beat": 1})

    # Incoming connections.

    async def _handle_connection(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        messages = MessageReader(reader)
        peer: Connection | None = None
        has_left = False
        try:
            hello, auth = await self._handshakes.accept(messages, writer, self._read_token)
            peer = Connection(writer, auth, *_parse_greeting(hello))
            if peer.participant:
                await self._serve_participant(messages, peer)
            else:
                await self._serve_operator(messages, peer)
        except EOFError, ConnectionError:  # a pod that exits with unread messages resets it
            has_left = peer is not None and self._should_stop(peer)
        except (OSError, ValueError, KeyError, TypeError) as error:
            who = "an unknown caller" if peer is None else peer.participant or "the operator"
            log(f"closed the connection from {who}: {error}")
        except asyncio.CancelledError:
            return  # the hub is stopping
        finally:
            if peer in self._participants:
                self._participants.discard(peer)
                self._disconnected_at = self._disconnected_at if has_left else time.monotonic()
            if peer in self._operators:
                self._disconnect_operators()
            writer.transport.abort()

    def _read_token(self, hello: bytes) -> bytes:
        """The token shared with the sender of a greeting; empty if there is none."""
        participant, _ = _parse_greeting(hello)
        if not participant:
            return self._token
        if "/" in participant or participant.startswith("."):
            return b""
        try:
            fd = os.open(self.root / "updates" / participant / HUB_FILE, _O_TOKEN)
            try:  # Python's `open(fd)` would fail for a folder, and leave `fd` open
                return os.read(fd, 256).strip()
            finally:
                os.close(fd)
        except OSError:
            return b""

    # Participants.

    async def _serve_participant(self, messages: MessageReader, peer: Connection) -> None:
        count = sum(one.participant == peer.participant for one in self._participants)
        if count >= MAX_CONNECTIONS:
            raise ValueError(f"it already has {count} connections")
        self._participants.add(peer)
        self._send_tasks(peer)
        while True:
            line = await messages.read_line(PARTICIPANT_LINE_LIMIT)
            # Handle one message of a participant at a time, however many connections the
            # participant has. So a busy participant does not delay other participants.
            async with self._locks[peer.participant]:
                message = messages.decode(line, MAX_BRACKETS)
                if "report" in message:
                    self._accept_report(peer, message)
                await asyncio.sleep(0)

    def _accept_report(self, peer: Connection, message: Mapping[str, Any]) -> None:
        task, state = str(message["report"]), message["state"]
        identity = parse_task_id(task)
        traits = identity[0].traits
        own = traits.at_participant and traits.may_be_resident and identity[2] == peer.participant
        own = own and format_task_id(*identity) == task
        if state not in ("Ready", "Succeeded") or not own:
            raise ValueError(f"the caller may not send a report on {task[:80]!a}")
        result = message.get("result")
        report = {
            "carrier": peer.carrier,
            "state": state,
            "result": result if isinstance(result, dict) else None,
        }
        if len(json.dumps({task: report})) > REPORT_LIMIT:
            raise ValueError(f"the report has more than {REPORT_LIMIT} bytes")
        self._store_report(task, report)
        resident = resident_of_task(task)
        name = f"/{peer.participant}/"  # spares parsing the ids of all other participants
        all_own = [t for t in self._reports if name in t and resident_of_task(t) == resident]
        for old in all_own[:-HUB_REPORTS_EACH]:
            del self._reports[old]

    def _send_tasks(self, peer: Connection) -> None:
        if self._should_stop(peer):
            peer.send({"end": 1})
            return
        for name, task in self._tasks.items():
            own = task["carrier"] == peer.carrier and parse_task_id(name)[2] == peer.participant
            if own and name not in peer.sent_tasks:
                peer.sent_tasks.add(name)
                peer.send({"task": task["task"]})

    def _should_stop(self, peer: Connection) -> bool:
        """Whether the hub tells this peer's pod to stop."""
        is_idle = (peer.participant, peer.carrier) in self._idle.stopping
        return bool(peer.participant) and (self._over or is_idle)

    # The operator.

    async def _serve_operator(self, messages: MessageReader, peer: Connection) -> None:
        self._operators.add(peer)
        known = list(self._reports.items())
        for start in range(0, max(1, len(known)), REPORTS_PER_MESSAGE):
            more = start + REPORTS_PER_MESSAGE < len(known)
            peer.send({"reports": dict(known[start : start + REPORTS_PER_MESSAGE]), "more": more})
        while True:
            message = await messages.read_message(HUB_LINE_LIMIT)
            if "tasks" in message:
                self._set_tasks(message)

    def _disconnect_operators(self) -> None:
        """When an operator disconnects, close the connections of all other operators, too.

        The disconnected operator may have been an old one whose last message was out of date. The
        other operators reconnect and send the complete list of further tasks again.
        """
        for operator in self._operators:
            operator.writer.transport.abort()
        self._operators.clear()

    def _set_tasks(self, message: Mapping[str, Any]) -> None:
        self._tasks = dict(message["tasks"])
        if self.files is not None:
            self.files.set_open_tasks(message.get("open") or [])
        self._idle_timeout = message.get("idleTimeout")
        oldest = int(message.get("round") or 0) - 2
        kept = select_retained_tasks(self._reports, self._tasks, oldest)
        self._reports = {name: self._reports[name] for name in kept}
        for peer in list(self._participants):
            self._send_tasks(peer)
        mine = {n: t["task"] for n, t in self._tasks.items() if t["carrier"] == self._carrier}
        self._worker.set_tasks({n: text for n, text in mine.items() if n not in self._reports})
        if message.get("over") and not self._over:
            self._over = True
            for peer in list(self._participants):
                peer.send({"end": 1})
            asyncio.get_running_loop().create_task(self._drain())

    async def _drain(self) -> None:
        """Stop the hub when all participants have disconnected, or after DISCONNECT_SECONDS.

        The participants' scripts need time to end. Participants whose connections broke must
        reconnect first to learn that the training is over.
        """
        until, has_logged = time.monotonic() + DISCONNECT_SECONDS, False
        while (now := time.monotonic()) < until:
            is_awaited = now < self._disconnected_at + HUB_SILENCE
            if not self._participants and not is_awaited:
                break
            if is_awaited and not has_logged:
                log(f"a participant's connection broke; it has {HUB_SILENCE:.0f} s to reconnect")
                has_logged = True
            await asyncio.sleep(0.05)
        self._stop.set()

    def _store_report(self, task: str, report: dict[str, Any]) -> None:
        """Store the newest report on a task; forward the report to the operators if it changed."""
        before = self._reports.pop(task, None)
        if before is not None and before["state"] in ("Succeeded", "Failed"):
            report = before
        self._reports[task] = report
        if report != before:
            self._forward(task)

    def _forward(self, task: str) -> None:
        for operator in self._operators:
            operator.send({"reports": {task: self._reports[task]}, "more": False})

    # Tasks of the aggregator, which the hub does itself.

    def _run_task(self, task: str) -> tuple[Exit, Message]:
        return self._try_task({**self._environment, TASK_ENV: task})

    def _store_own_report(self, task: str, report: Mapping[str, Any]) -> None:
        self._store_report(task, {"carrier": self._carrier, **report})


def _parse_greeting(hello: bytes) -> tuple[str, str]:
    """The participant and carrier that a caller claims to be, which are empty for an operator."""
    who = parse_message(hello, MAX_BRACKETS)["hello"]
    return str(who["participant"]), str(who["carrier"])
