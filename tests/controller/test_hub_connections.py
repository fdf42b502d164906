"""Tests how the operator connects to hubs, the pods that send tasks to resident pods, and how long
it waits for a silent hub.
"""

import asyncio
import contextlib
import socket
import time

import pytest

from fedoperator.api.training import Training
from fedoperator.controller import hub_connections
from fedoperator.hub_client import HubClient
from fedoperator.kube import errors
from fedtrain import contract
from tests.support.controller.harness import a_training
from tests.support.hub_connections import End

KEY = ("here", "digits")
TOKEN = "of the operator, of nobody else"
JOB = {
    "metadata": {
        "uid": "u",
        "creationTimestamp": "2026-01-01T00:00:00Z",
        "labels": {"fedtrain.dev/resident": "true", "fedtrain.dev/role": "prepare"},
    },
    "spec": {
        "template": {
            "spec": {"containers": [{"env": [{"name": contract.HUB_TOKEN_ENV, "value": TOKEN}]}]}
        }
    },
    "status": {"ready": 1},
}


def a_resident_training(**changes) -> Training:
    document = a_training(pods="Resident", **changes)
    document["metadata"] |= {"uid": "t", "namespace": "here", "resourceVersion": "1"}
    return Training.from_object(document)


async def pods(uid):
    return [{"metadata": {}, "status": {"podIP": "127.0.0.1"}}]


def lost(line: HubClient, until: float) -> None:
    while not line.is_lost() and time.monotonic() < until:
        time.sleep(0.05)


async def test_reports_from_before_a_lost_connection_do_not_count_as_complete(monkeypatch):
    """If the operator relied on a hub's reports from before a lost connection, participants that
    reported later would count as late. If the connection to the hub is back at once, the operator
    does not count it as lost.
    """
    woken = []
    monkeypatch.setattr(contract, "HUB_SILENCE", 0.5)
    with socket.create_server(("127.0.0.1", 0)) as hub:
        monkeypatch.setattr(contract, "HUB_PORT", hub.getsockname()[1])
        lines = hub_connections.HubConnections(woken.append)

        def answer() -> None:
            answered.append(End(hub.accept()[0]))
            with contextlib.suppress(ConnectionError):  # the operator may have disconnected
                answered[-1].answer(TOKEN).say({"reports": {}})

        async def heard():
            return await lines.get_reports(KEY, a_resident_training(), [JOB], pods)

        answered: list[End] = []
        try:
            first = asyncio.get_running_loop().run_in_executor(None, answer)
            _, since = await heard()
            await first
            assert since is not None
            answered[0].close()
            assert await heard() == ((), since)
            until = time.monotonic() + 20
            await asyncio.to_thread(lost, lines._clients[KEY][1], until)
            with pytest.raises(errors.HubUnreachable):
                await heard()
            woken.clear()
            for _ in range(50):
                # The socket's backlog still contains connections that the operator has given up.
                await asyncio.get_running_loop().run_in_executor(None, answer)
                await asyncio.sleep(0.05)
                if woken:
                    break
            assert woken == [KEY]
            assert await heard() == ((), since)
        finally:
            lines.forget(KEY)
            for line in answered:
                line.close()


async def test_the_operator_waits_only_once_for_a_silent_hub(monkeypatch):
    """One of the queue's workers waits while a hub is silent, so a few silent hubs would delay the
    reconciles of all trainings.
    """
    training, waits = a_resident_training(), []

    async def to_thread(wait, seconds):
        waits.append(seconds)
        return wait(0)

    monkeypatch.setattr(asyncio, "to_thread", to_thread)
    monkeypatch.setattr(hub_connections, "SYNC_TIMEOUT", 0.5)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        monkeypatch.setattr(contract, "HUB_PORT", silent.getsockname()[1])
        lines = hub_connections.HubConnections(lambda key: None)
        try:
            with pytest.raises(errors.HubUnreachable):
                await lines.get_reports(KEY, training, [JOB], pods)
            assert len(waits) == 1
            await asyncio.sleep(0.5)
            with pytest.raises(errors.HubUnreachable):
                await lines.get_reports(KEY, training, [JOB], pods)
            assert len(waits) == 1
        finally:
            lines.forget(KEY)


@pytest.mark.linux  # macOS has only one loopback address
async def test_a_hub_that_was_evicted_is_found_where_its_new_pod_is(monkeypatch):
    """The new pod of an evicted hub belongs to the same Job, so the Job's uid is the same."""
    monkeypatch.setattr(contract, "HUB_SILENCE", 0.2)
    with socket.create_server(("127.0.0.2", 0)) as hub:
        monkeypatch.setattr(contract, "HUB_PORT", hub.getsockname()[1])
        monkeypatch.setattr(hub_connections, "SYNC_TIMEOUT", 0.1)
        lines = hub_connections.HubConnections(lambda key: None)
        where = ["127.0.0.1"]

        async def pods(uid):
            leaving = {"metadata": {"deletionTimestamp": "now"}, "status": {"podIP": "127.0.0.1"}}
            return [leaving, {"metadata": {}, "status": {"podIP": where[0]}}]

        async def heard():
            return await lines.get_reports(KEY, a_resident_training(), [JOB], pods)

        def answer() -> None:
            answered.append(End(hub.accept()[0]))
            answered[-1].answer(TOKEN).say({"reports": {}})

        answered: list[End] = []
        try:
            with pytest.raises(errors.HubUnreachable):
                await heard()
            await asyncio.to_thread(lost, lines._clients[KEY][1], time.monotonic() + 20)
            before = lines._clients[KEY][1]
            with pytest.raises(errors.HubUnreachable):
                await heard()
            assert lines._clients[KEY][1] is before, "the hub has not moved"
            where[0] = "127.0.0.2"
            monkeypatch.setattr(hub_connections, "SYNC_TIMEOUT", 20.0)
            answering = asyncio.get_running_loop().run_in_executor(None, answer)
            _, since = await heard()
            await answering
            assert since is not None
        finally:
            lines.forget(KEY)
            for line in answered:
                line.close()
