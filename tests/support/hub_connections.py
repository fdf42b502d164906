"""The test's end of a connection between the hub of resident pods and a participant or the
operator.
"""

import json
import socket
import time
from typing import Any, Self

from fedoperator.api.status import TrainingStatus
from fedoperator.hub_client import HubClient
from fedoperator.rounds.observed import AttemptKey
from fedoperator.rounds.plan import Plan
from fedoperator.rounds.workloads import Workload
from fedtrain.contract import ParticipantTask, Role
from fedtrain.hub.client import Authenticator, make_greeting
from tests.support.rounds.simulator import a_training

PATIENCE = 60.0
"""Seconds after which a test counts as hanging; not a limit for speed."""


class End:
    """One end of a connection to a hub; a test must call `call` or `answer` before anything
    else.
    """

    def __init__(self, line: socket.socket) -> None:
        line.settimeout(PATIENCE)
        self.socket = line
        self._stream = line.makefile("rb")
        self._seal: Authenticator | None = None

    def call(self, token: str, participant: str = "", carrier: str = "uid") -> Self:
        """Greet the hub as a participant, or as the operator if `participant` is empty."""
        hello = make_greeting(hello={"participant": participant, "carrier": carrier})
        self.send(hello + b"\n")
        self._seal = Authenticator(token.encode(), hello, self._next(), is_hub=False)
        self._seal.verify(self._next())
        self.say({"beat": 1})
        return self

    def answer(self, token: str) -> Self:
        """Answer the greeting of the participant or operator that has connected, as a hub does."""
        hello, answer = self._next(), make_greeting()
        self._seal = Authenticator(token.encode(), hello, answer, is_hub=True)
        self.send(answer + b"\n")
        self.say({"beat": 1})
        self._seal.verify(self._next())
        return self

    def say(self, message: Any) -> None:
        self.send(self.sealed(json.dumps(message).encode()))

    def sealed(self, text: bytes) -> bytes:
        """Sign `text` as the next message of the connection, and return the signed line."""
        assert self._seal is not None, "greet first"
        return self._seal.sign(text)

    def send(self, data: bytes) -> None:
        self.socket.sendall(data)

    def heard(self, word: str) -> Any:
        """Return the next message that contains `word`, except heartbeats, or None if the other end
        closed the connection.
        """
        until = time.monotonic() + PATIENCE
        while time.monotonic() < until:
            try:
                text = self._next()
            except ConnectionError:
                return None
            if self._seal is not None:
                text = self._seal.verify(text)
            if word.encode() in text and text != b'{"beat": 1}':
                return json.loads(text)
        raise AssertionError(f"{word!r} was not heard in {PATIENCE:.0f} s")

    @property
    def is_cut_off(self) -> bool:
        return self.heard("never said") is None

    def close(self) -> None:
        self._stream.close()
        self.socket.close()

    def _next(self) -> bytes:
        """Return the next line that the other end of the connection sends. Raises ConnectionError
        if the connection is closed.
        """
        line = self._stream.readline()
        if not line.endswith(b"\n"):
            raise ConnectionError("the other end has closed the line")
        return line[:-1]


def rounds_of(participant: str, link: HubClient) -> list[int]:
    """The numbers of the rounds for which the operator has a report of `participant`."""
    identities = [report.key for report in link.reports()]
    return [one.round for one in identities if one.participant == participant]


def a_plan(round_number: int, carrier: str = "uid") -> Plan:
    """The operator's plan in round `round_number`: the hub must give a training task to participant
    a.
    """
    identity = AttemptKey(Role.TRAIN, 1, "a", 1)
    task = ParticipantTask(
        role=Role.TRAIN, training="t", uid="u", round=1, participant="a", attempt=1, output="o"
    )
    work = Workload(training=a_training(), key=identity, task=task, job_uid=carrier)
    return Plan(status=TrainingStatus(round=round_number), dispatch=(work,))
