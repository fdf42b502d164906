"""Several operators compete for the lease on a real API server."""

import asyncio
import contextlib
from types import SimpleNamespace

import pytest

from fedoperator.controller import leader_election
from fedoperator.controller.leader_election import LeaderElector, LeaseLost
from fedoperator.kube import errors
from tests.support.controller import virtual_clock


@pytest.fixture
def quick(monkeypatch):
    """Shorten the times of the lease, as far as whole seconds and a busy machine allow."""
    monkeypatch.setattr(leader_election, "RETRY_PERIOD", 0.1)
    monkeypatch.setattr(leader_election, "RENEW_DEADLINE", 1.5)
    monkeypatch.setattr(leader_election, "LEASE_DURATION", 2)


def a_candidate(harness, identity: str) -> LeaderElector:
    return LeaderElector(harness.api, namespace=harness.namespace, name="lease", identity=identity)


def path(harness) -> str:
    return f"/apis/coordination.k8s.io/v1/namespaces/{harness.namespace}/leases/lease"


@contextlib.asynccontextmanager
async def task(coroutine):
    running = asyncio.create_task(coroutine)
    try:
        yield running
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


@pytest.mark.apiserver
async def test_one_leads_and_the_other_stands_by_until_the_lease_is_released(harness, monkeypatch):
    now = 0.0  # Only the test moves this clock, so a slow server cannot let the lease expire.
    monkeypatch.setattr(leader_election, "time", SimpleNamespace(monotonic=lambda: now))
    monkeypatch.setattr(leader_election, "RETRY_PERIOD", 0.05)
    # The release has one try, which may take half of this deadline in real time.
    monkeypatch.setattr(leader_election, "RENEW_DEADLINE", 100.0)
    monkeypatch.setattr(leader_election, "LEASE_DURATION", 150)
    first, second = a_candidate(harness, "first"), a_candidate(harness, "second")
    await first.acquire()
    assert first.is_leader
    async with task(first.renew_forever()) as keeping, task(second.acquire()) as acquiring:
        async with asyncio.timeout(60):
            while now < 2 * leader_election.LEASE_DURATION and not acquiring.done():
                await asyncio.sleep(0.05)
                if first._renewed_at == second._observed_at == now:
                    now += leader_election.RENEW_DEADLINE / 2
        assert not acquiring.done(), "a lease that is renewed is respected"
        assert second.is_candidate
        assert not second.is_leader
        keeping.cancel()
        await asyncio.gather(keeping, return_exceptions=True)
        await first.release()
        assert not first.is_leader
        await asyncio.wait_for(acquiring, 30)
    lease = await harness.api.request("GET", path(harness))
    assert lease["spec"]["holderIdentity"] == "second"
    assert lease["spec"]["leaseTransitions"] == 1


@pytest.mark.apiserver
async def test_a_renewal_that_arrived_unseen_does_not_keep_the_lease(harness):
    first = a_candidate(harness, "first")
    await first.acquire()
    seen = first._lease
    assert await first._try_acquire_or_renew()
    first._lease = seen  # simulate a lease renewal that was cancelled before the server's response
    await first.release()
    lease = await harness.api.request("GET", path(harness))
    assert lease["spec"]["holderIdentity"] == ""


@pytest.mark.apiserver
async def test_a_lease_that_is_not_renewed_is_taken_over_after_its_own_duration(harness, quick):
    await a_candidate(harness, "dead").acquire()
    loop = asyncio.get_running_loop()
    started = loop.time()
    await asyncio.wait_for(a_candidate(harness, "next").acquire(), 5)
    assert loop.time() - started > 2.0


@pytest.mark.apiserver
async def test_a_leader_that_finds_another_holder_stops(harness, quick):
    candidate = a_candidate(harness, "first")
    await candidate.acquire()
    lease = await harness.api.request("GET", path(harness))
    lease["spec"]["holderIdentity"] = "usurper"
    await harness.api.request("PUT", path(harness), lease)
    with pytest.raises(LeaseLost):
        await asyncio.wait_for(candidate.renew_forever(), 5)
    assert not candidate.is_leader
    await candidate.release()
    left = await harness.api.request("GET", path(harness))
    assert left["spec"]["holderIdentity"] == "usurper"


@pytest.mark.apiserver
async def test_a_deleted_lease_is_made_again(harness, monkeypatch):
    monkeypatch.setattr(leader_election, "RETRY_PERIOD", 0.1)
    candidate = a_candidate(harness, "first")
    await candidate.acquire()
    await harness.api.request("DELETE", path(harness), {})
    async with task(candidate.renew_forever()), asyncio.timeout(30):
        while True:
            with contextlib.suppress(errors.Gone):
                lease = await harness.api.request("GET", path(harness))
                break
            await asyncio.sleep(0.05)
        assert candidate.is_leader
    assert lease["spec"]["holderIdentity"] == "first"


def test_without_an_api_server_leadership_ends_before_others_may_begin(monkeypatch):
    class Silent:
        answers = True

        async def request(self, method, path, body=None):
            if not self.answers:
                raise errors.Unavailable("no answer")
            if method == "GET":
                raise errors.Gone("none")
            return {**body, "metadata": {**body["metadata"], "resourceVersion": "1"}}

    async def main():
        api, loop = Silent(), asyncio.get_running_loop()
        monkeypatch.setattr(leader_election, "time", SimpleNamespace(monotonic=loop.time))
        candidate = LeaderElector(api, namespace="n", name="lease", identity="first")  # type: ignore[arg-type]
        await candidate.acquire()
        api.answers = False
        started = loop.time()
        with pytest.raises(LeaseLost):
            await asyncio.wait_for(candidate.renew_forever(), 60)
        assert loop.time() - started < leader_election.LEASE_DURATION
        assert not candidate.is_leader

    virtual_clock.run(main())


async def test_an_api_server_that_hangs_is_not_waited_for(quick):
    class Hanging:
        async def request(self, *_, **__):
            await asyncio.sleep(3600)

    candidate = LeaderElector(Hanging(), namespace="n", name="l", identity="i")  # type: ignore[arg-type]
    async with task(candidate.acquire()):
        await asyncio.sleep(1.0)
        assert candidate.is_candidate


async def test_a_silent_api_server_holds_up_no_shutdown(quick):
    """The kubelet kills a process that has not ended after its grace period, and a single write may
    take longer than this period."""

    class Falling:
        async def request(self, method, path, body=None):
            if method == "GET":
                raise errors.Gone("none")
            if method == "PUT":
                await asyncio.sleep(3600)
            return {**body, "metadata": {**body["metadata"], "resourceVersion": "1"}}

    candidate = LeaderElector(Falling(), namespace="n", name="l", identity="i")  # type: ignore[arg-type]
    await candidate.acquire()
    await asyncio.wait_for(candidate.release(), 5)
    assert not candidate.is_leader
