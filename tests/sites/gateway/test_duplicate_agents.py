"""Of two agents with one key only the first works, but a restarted agent takes over."""

import asyncio
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from benchmarks.harness.coordinator import Coordinator, coordinating, until
from fedoperator.protocol.keys import AGENT_HEADER
from fedoperator.sites.gateway import duplicate_agents
from fedoperator.sites.gateway.duplicate_agents import AgentSlot
from tests.support.sites.agent import Agent, over


async def challenged(seat: AgentSlot, agent: str) -> asyncio.Task[bool]:
    """Let a new agent connect, and wait until the gateway challenges the admitted one."""
    news, admitting = seat.changed, asyncio.create_task(seat.admit(agent))
    await asyncio.wait_for(news.wait(), 30)
    return admitting


async def test_a_newcomer_is_refused_if_the_first_agent_returns_the_nonce() -> None:
    seat = AgentSlot(agent="first")
    admitting = await challenged(seat, "second")
    seat.confirm(seat.nonce)
    assert not await admitting
    assert await seat.admit("first")


async def test_a_late_request_of_a_dead_agent_does_not_keep_its_successor_out(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(duplicate_agents, "CHALLENGE_TIMEOUT", 0.05)
    seat = AgentSlot(agent="dead")
    admitting = await challenged(seat, "restarted")
    assert await seat.admit("dead")
    seat.confirm("")
    seat.confirm("an older nonce")
    assert await admitting
    assert seat.agent == "restarted"


async def test_a_closed_connection_frees_the_seat_unless_the_agent_has_asked_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(duplicate_agents, "CHALLENGE_TIMEOUT", 3600.0)
    seat = AgentSlot(agent="first", polls=2)
    admitting = await challenged(seat, "restarted")
    seat.release("first", 1)
    assert seat.agent == "first"
    seat.release("first", 2)
    assert await asyncio.wait_for(admitting, 30)


@pytest.mark.processes
def test_requests_without_an_id_neither_are_refused_nor_displace_an_agent(
    coordinator: Coordinator, north: str
) -> None:
    def ask(agent: str, after: str = "") -> tuple[int, str]:
        headers = {AGENT_HEADER: agent} if agent else {}
        answer = coordinator.ask(north, "GET", f"offers?after={after}", headers=headers)
        return answer.status, answer.json.get("mark", "")

    _, mark = ask("first")
    assert ask("") == (200, mark)
    with ThreadPoolExecutor() as threads:
        second = threads.submit(ask, "second")
        _, challenge = ask("first", mark)
        assert ask("") == (200, mark)
        assert ask("first", challenge)[0] == 200
        assert second.result(30)[0] == 423


@pytest.mark.release
@pytest.mark.processes
@pytest.mark.real_python  # pauses the agent with SIGSTOP
def test_a_clone_is_refused_both_ends_are_told_and_a_moved_agent_takes_over(tmp_path: Path) -> None:
    with coordinating(tmp_path / "run") as gateway:
        clone, first = Agent(gateway, tmp_path / "clone"), Agent(gateway, tmp_path / "first")
        try:
            model = gateway.model()
            first.start("--yes")
            assert over(first, gateway.offer("north", model)).state == "Succeeded"
            until(lambda: " sent " in first.said)
            with first.pause():  # as for a snapshot, since it still deletes what it has sent
                shutil.copytree(first.out, clone.out, dirs_exist_ok=True)
            assert clone.start("--yes").wait(timeout=60) == 1
            assert "another agent is connected as north" in clone.said
            assert "connected to the gateway" not in clone.said
            until(lambda: "second agent" in first.said)
            log = gateway.out / "gateway.log"
            assert log.read_text().count("second agent") == 1

            first.stop(signal.SIGKILL)
            clone.start("--yes")
            assert over(clone, gateway.offer("north", model, number=2)).state == "Succeeded"
            assert log.read_text().count("second agent") == 1
        finally:
            first.close()
            clone.close()
