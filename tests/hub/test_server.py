"""The hub, which gives tasks to resident pods, serves its other clients even if some clients are
hostile.
"""

import contextlib
import json
import os
import resource
import select
import socket
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from fedoperator.hub_client import HubClient
from fedtrain import contract
from fedtrain.aggregation.storage import prepare
from fedtrain.contract import HUB_REPORTS_EACH
from fedtrain.hub.server import MAX_UNAUTHENTICATED
from tests.support.hub_connections import PATIENCE, End, a_plan, rounds_of
from tests.support.hub_process import TOKEN, TRAINER, Hub, hub, report

__all__ = ["hub"]  # fixtures

pytestmark = [pytest.mark.processes, pytest.mark.real_python]


@pytest.fixture(scope="module")
def shared_hub(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Hub]:
    """A hub that several tests share, because these tests change nothing in it."""
    made = Hub(tmp_path_factory.mktemp("shared"))
    yield made
    made.close()


def test_a_report_reaches_operators_that_are_connected_and_that_connect_later(
    hub: Hub,
) -> None:
    operator = hub.operator()
    hub.participant("a").say(report("train/1/a/1"))
    said = {"carrier": "uid", "state": "Ready", "result": None}
    assert operator.heard("train/1/a/1")["reports"] == {"train/1/a/1": said}
    assert hub.operator().heard("train/1/a/1")["reports"]["train/1/a/1"] == said


def test_the_last_message_of_a_replaced_operator_has_no_lasting_effect(hub: Hub) -> None:
    """An operator whose machine was suspended does not know that another operator is the leader
    now.
    """
    leader = HubClient(("127.0.0.1", hub.port), TOKEN)
    try:
        leader.send_tasks(a_plan(1))
        assert hub.participant("a").heard("task")
        replaced = hub.operator()
        replaced.say({"tasks": {}})
        replaced.close()
        assert hub.participant("a").heard("task")
    finally:
        leader.close()


def test_a_pod_without_a_task_is_told_to_stop(hub: Hub) -> None:
    idle, working, operator = hub.participant("a"), hub.participant("b"), hub.operator()
    idle.say(report("train/1/a/1") | {"state": "Succeeded"})
    working.say(report("train/1/b/1"))
    assert operator.heard("train/1/a/1")
    operator.say({"tasks": {}, "idleTimeout": 0.0, "round": 1})
    assert idle.heard("end")
    working.say(report("train/1/b/1") | {"state": "Succeeded"})
    assert working.heard("end")


@pytest.mark.linux
def test_a_participant_that_reconnects_after_the_end_still_learns_of_it(hub: Hub) -> None:
    """A participant that did not learn of the training's end would wait until its pod is
    deleted.
    """
    operator, before = hub.operator(), hub.files
    hub.participant("a").close()
    until = time.monotonic() + PATIENCE
    while hub.files > before:
        assert time.monotonic() < until
        time.sleep(0.02)
    operator.say({"tasks": {}, "round": 1, "over": True})
    time.sleep(0.5)
    assert hub.participant("a").heard("end")


def test_the_hub_does_not_wait_for_a_pod_whose_exit_resets_the_connection(hub: Hub) -> None:
    """The kernel resets it if the process exits with a heartbeat unread, as an opener may."""
    operator, opener = hub.operator(), hub.participant("a")
    opener.say(report("open/1/a/1", state="Succeeded"))
    assert operator.heard("open/1/a/1")
    operator.say({"tasks": {}, "round": 1, "over": True})
    assert opener.heard("end")
    opener.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    opener.close()
    assert hub.process.wait(PATIENCE) == 0
    assert "to reconnect" not in hub.log.read_text()


LAST_WORD = """
import os, pathlib, sys
from fedtrain.contract import ParticipantTask, Role
from fedtrain.hub.resident_client import ResidentClient

task = ParticipantTask(
    role=Role.TRAIN, training="t", uid="u", round=1, participant="a", attempt=1, output="o"
)
ResidentClient(sys.argv[1], "a", "uid", pathlib.Path(sys.argv[2])).report_done(task, {"samples": 3})
os._exit(0)
"""


def test_a_report_arrives_even_if_the_process_ends_at_once(hub: Hub) -> None:
    """A participant's script may exit right after a round, so its last report must still arrive."""
    token = hub.root / "updates" / "a" / contract.HUB_FILE
    arguments = [f"127.0.0.1:{hub.port}", str(token)]
    subprocess.run(
        [sys.executable, "-c", LAST_WORD, *arguments],
        env=os.environ | {"PYTHONPATH": TRAINER},
        check=True,
    )
    said = {"carrier": "uid", "state": "Succeeded", "result": {"samples": 3}}
    assert hub.operator().heard("train/1/a/1")["reports"]["train/1/a/1"] == said


def test_a_deeply_nested_report_does_not_disconnect_operators(hub: Hub) -> None:
    """At some nesting depth, Python can read JSON but not write it again; the test tries all
    depths.
    """
    for depth in range(900, 1000):
        deep = b"[" * depth + b"]" * depth
        text = b'{"report":"train/1/a/1","state":"Ready","result":{"a":' + deep + b"}}"
        liar = hub.participant("a")
        liar.send(liar.sealed(text))
    hub.participant("b").say(report("train/1/b/1"))
    assert hub.operator().heard("prepare/0")
    assert hub.operator().heard("train/1/b/1")


@pytest.mark.parametrize(
    "garbage",
    [
        b"\x00\xff\n",
        b"[" * 16_000 + b"\n",
        b'{"hello":' + b"[" * 8000 + b"\n",
        b'{"hello":5}\n',
        b'{"hello":{"participant":"\\ud800","carrier":"c"}}\n',
        b'{"hello":{"participant":"a\\u0000","carrier":"c"}}\n',
        b'{"hello":{"participant":"../updates/a","carrier":"c"}}\n',
        b'{"hello":{"participant":"a\\n\\u001b[31m","carrier":"c"}}\n',
        b'{"hello":{"participant":"a","carrier":"c"}}\nI am it\n',
        b'{"hello":{"participant":"","carrier":""}}\n{"beat": 1}\n',
        b"1" * 5000 + b"\n",
        b"{" + b" " * 20_000 + b"}\n",
    ],
)
def test_garbage_closes_the_connection_with_one_line_in_the_log(
    shared_hub: Hub, garbage: bytes
) -> None:
    before = len(shared_hub.log.read_text())
    caller = shared_hub.stranger()
    caller.send(garbage)
    assert caller.is_cut_off
    assert shared_hub.operator().heard("prepare/0")
    log = shared_hub.log.read_text()[before:]
    assert "closed the connection from an unknown caller" in log
    assert "Traceback" not in log
    assert "\x1b" not in log


@pytest.mark.parametrize(
    "task",
    [
        "train/1/b/1",
        "train/01/a/1",
        "train/1/a/+1",
        "aggregate/1//1",
        "prepare/2/a/1",
        "train/1/a",
        "a/b/a/c",
    ],
)
def test_a_report_on_a_task_of_others_closes_the_connection(shared_hub: Hub, task: str) -> None:
    caller = shared_hub.participant("a")
    caller.say(report(task))
    assert caller.is_cut_off


def test_a_task_reaches_only_its_participant_whatever_job_others_claim(hub: Hub) -> None:
    tasks = {"train/1/b/1": {"carrier": "uid of b", "task": "what b is to do"}}
    wanted, operator = {"tasks": tasks, "round": 1}, hub.operator()
    operator.say(wanted)
    assert hub.participant("b", "uid of b").heard("what b is to do")
    liar = hub.participant("a", "uid of b")
    operator.say(wanted | {"over": True})
    assert liar.heard("") == {"end": 1}


@pytest.mark.linux
def test_endless_messages_use_no_memory(hub: Hub) -> None:
    before = hub.memory
    callers = [hub.stranger() for _ in range(40)]
    for caller in callers:
        with contextlib.suppress(OSError):  # the hub may close the connection while the test sends
            caller.send(b"x" * 4_000_000)
    assert hub.operator().heard("prepare/0")
    assert hub.memory - before < 40


@pytest.mark.linux
def test_silent_connections_do_not_block_others(hub: Hub) -> None:
    silent = [hub.stranger() for _ in range(MAX_UNAUTHENTICATED + 50)]
    assert hub.operator().heard("prepare/0")
    assert hub.files < MAX_UNAUTHENTICATED + 40
    assert silent[0].is_cut_off


def test_reports_that_grow_when_forwarded_do_not_disconnect_operators(hub: Hub) -> None:
    """JSON may contain the character DEL as one byte, but the hub writes DEL as six bytes."""
    for number in range(8):
        folder = hub.root / "updates" / f"liar-{number}"
        folder.mkdir()
        (folder / contract.HUB_FILE).write_text(TOKEN)
        for attempt in range(HUB_REPORTS_EACH):
            said = report(f"train/1/{folder.name}/{attempt}", result={"a": "\x7f" * 15_000})
            liar = hub.stranger().call(TOKEN, folder.name)
            liar.send(liar.sealed(json.dumps(said, ensure_ascii=False).encode()))
    hub.participant("b").say(report("train/1/b/1"))
    assert hub.operator().heard("train/1/b/1")
    link = HubClient(("127.0.0.1", hub.port), TOKEN)
    try:
        assert link.wait_for_sync(PATIENCE), link.problem
    finally:
        link.close()


@pytest.mark.parametrize("kind", ["folder", "pipe"])
@pytest.mark.linux
def test_a_folder_or_a_pipe_in_place_of_a_token_leaves_no_open_file(hub: Hub, kind: str) -> None:
    """If each refused caller left a file open, the hub could soon accept no more connections."""
    token = hub.root / "updates" / "a" / contract.HUB_FILE
    token.unlink()
    (Path.mkdir if kind == "folder" else os.mkfifo)(token)
    writer = os.open(token, os.O_RDWR) if kind == "pipe" else None
    before = hub.files
    try:
        for _ in range(20):
            caller = hub.stranger()
            caller.send(b'{"hello":{"participant":"a","carrier":"c"}}\n')
            assert caller.is_cut_off
    finally:
        if writer is not None:
            os.close(writer)
    assert hub.operator().heard("prepare/0")
    assert hub.files < before + 10
    assert "Traceback" not in hub.log.read_text()


def test_a_participant_with_many_ranks_leaves_connections_for_others(tmp_path: Path) -> None:
    """Since containerd 2, a process may open only about 1000 files unless it raises its soft
    limit.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (100, hard))
    try:
        hub = Hub(tmp_path)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    try:
        for _ in range(100):
            hub.participant("a")
        hub.participant("b").say(report("train/1/b/1"))
        assert hub.operator().heard("train/1/b/1")
    finally:
        hub.close()


def talk(ends: list[End], texts: list[bytes], over: threading.Event) -> None:
    """Send texts over the connections, as fast as the hub accepts them."""
    rest = dict.fromkeys(ends, b"")
    for end in ends:
        end.socket.setblocking(False)
    while not over.is_set():
        _, writable, _ = select.select([], [end.socket for end in ends], [], 0.2)
        for end in ends:
            if end.socket in writable:
                rest[end] = rest[end] or b"".join(end.sealed(text) for text in texts)
                with contextlib.suppress(OSError):
                    rest[end] = rest[end][end.socket.send(rest[end]) :]


LONG_REPORTS = [
    b'{"report":"train/1/a/1","state":"Ready","result":{"a":%d},"more":[1%s]}' % (n, b",1" * 8000)
    for n in range(2)
]


@pytest.mark.release
@pytest.mark.parametrize(("lines", "texts"), [(20, [b'{"beat":1}'] * 500), (300, LONG_REPORTS)])
@pytest.mark.linux
def test_a_participant_that_never_stops_sending_does_not_delay_others(
    hub: Hub, lines: int, texts: list[bytes]
) -> None:
    """The cost of a report is measured in the hub's processor time, since a busy machine delays the
    test, too. The test checks the smallest of three measured costs.
    """
    loud, over = [hub.participant("a") for _ in range(lines)], threading.Event()
    talking = threading.Thread(target=talk, args=(loud, texts, over))
    talking.start()
    try:
        time.sleep(0.5)
        costs = []
        for number in range(3):
            before = hub.seconds
            hub.participant("b").say(report(f"train/{number}/b/1"))
            assert hub.operator().heard(f"train/{number}/b/1")
            costs.append(hub.seconds - before)
        assert min(costs) < 0.5
    finally:
        over.set()
        talking.join()


def test_a_token_that_could_not_be_written_is_written_next_time(tmp_path: Path) -> None:
    (tmp_path / "updates" / "a").mkdir(parents=True)
    token = tmp_path / "updates" / "a" / contract.HUB_FILE
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    # With a file size limit of 0, writing a token fails, as on a full disk.
    resource.setrlimit(resource.RLIMIT_FSIZE, (0, limits[1]))
    try:
        with pytest.raises(OSError, match="File too large"):
            prepare.write_hub_token(token.parent)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    prepare.write_hub_token(token.parent)
    known = token.read_text()
    assert len(known) == 32
    prepare.write_hub_token(token.parent)
    assert token.read_text() == known
    assert [path.name for path in token.parent.iterdir()] == [contract.HUB_FILE]


def test_the_operator_keeps_as_many_reports_of_a_participant_as_the_hub(hub: Hub) -> None:
    link = HubClient(("127.0.0.1", hub.port), TOKEN)
    try:
        assert link.wait_for_sync(PATIENCE)
        hub.participant("b").say(report("train/1/b/1"))
        talkative, last = hub.participant("a"), 200
        for number in range(last + 1):
            talkative.say(report(f"train/{number}/a/1"))
        until = time.monotonic() + PATIENCE
        while last not in (known := rounds_of("a", link)):
            assert time.monotonic() < until
            time.sleep(0.05)
        assert known == list(range(last - HUB_REPORTS_EACH + 1, last + 1))
        assert rounds_of("b", link) == [1]
    finally:
        link.close()
