"""Tests that the operator's watch of the API server reports when it has ended, whatever the cause
is.
"""

import asyncio
import gc
import threading
from collections.abc import AsyncIterator

import kopf
import pytest
from aiohttp import web
from kubernetes.aio import client as kubernetes

from fedoperator.controller.watch import TrainingInformer
from fedoperator.controller.work_queue import WorkQueue


@pytest.fixture
async def a_server_without_anything() -> AsyncIterator[kubernetes.Configuration]:
    """An API server that answers every request with 404, so that a retry never helps."""

    async def nothing(_: web.BaseRequest) -> web.Response:
        return web.json_response({"kind": "Status", "code": 404, "message": "none"}, status=404)

    runner = web.ServerRunner(web.Server(nothing))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    configuration = kubernetes.Configuration()
    configuration.host = f"http://127.0.0.1:{runner.addresses[0][1]}"
    yield configuration
    await runner.cleanup()


class Hanging(TrainingInformer):
    """A watch in which kopf's shutdown lasts until `release` is set."""

    def __init__(self, configuration) -> None:
        super().__init__(configuration, lambda key: None, asyncio.get_running_loop(), "here")
        self.release = threading.Event()

    def _build_registry(self) -> kopf.OperatorRegistry:
        async def hang(**_) -> None:
            await asyncio.to_thread(self.release.wait)

        registry = super()._build_registry()
        kopf.on.cleanup(registry=registry)(hang)
        return registry


async def test_a_failure_of_kopf_ends_the_watch_although_kopfs_shutdown_hangs(
    a_server_without_anything,
):
    """An operator whose watch of the API server has ended would hold the lease for ever and see no
    changes.
    """
    watch, before = Hanging(a_server_without_anything), set(threading.enumerate())
    try:
        with pytest.raises(RuntimeError, match="the watch ended: APINotFoundError"):
            await asyncio.wait_for(watch.run(), timeout=30)
    finally:
        (thread,) = (t for t in set(threading.enumerate()) - before if t.name == "watch")
        watch.release.set()
        await asyncio.to_thread(thread.join, 60)
    # kopf leaves failed asyncio tasks, whose tracebacks asyncio logs when Python collects the
    # tasks. In Python 3.11, such a log message breaks a test that parses source code at the same
    # moment.
    for task in gc.get_objects():
        if issubclass(type(task), asyncio.Task) and task.done() and not task.cancelled():
            task.exception()  # mark the task's exception as read, so that asyncio logs nothing


JOB = {"metadata": {"labels": {"fedtrain.dev/training": "digits"}}, "spec": {}, "status": {}}
TRAINING = {"metadata": {"generation": 2}, "status": {"observedGeneration": 2}}


@pytest.mark.parametrize(
    ("handler", "of", "wakes"),
    [
        # If a Job's status has no relevant change, its events cause a reconcile only in the first
        # list and when the Job is deleted.
        (
            "_on_job",
            {"body": JOB, "memo": kopf.Memo()},
            {None: True, "ADDED": False, "MODIFIED": False, "DELETED": True},
        ),
        # A change of a training's status alone causes no reconcile.
        (
            "_on_training",
            {"body": TRAINING, "name": "digits", "uid": "u", "memo": {}},
            {None: True, "ADDED": True, "MODIFIED": False, "DELETED": True},
        ),
    ],
)
async def test_the_operators_own_writes_wake_no_training(handler, of, wakes):
    woken = []
    watch = TrainingInformer(
        kubernetes.Configuration(), woken.append, asyncio.get_running_loop(), "here"
    )
    watch._live_uids["here", "digits"] = {"u"}
    for kind, expected in wakes.items():
        woken.clear()
        await getattr(watch, handler)(type=kind, namespace="here", **of)
        await asyncio.sleep(0)  # the event loop passes the watch's keys to the queue
        assert woken == [("here", "digits")] * expected, kind


async def test_a_repeated_job_status_wakes_no_training():
    woken, memo = [], kopf.Memo()
    watch = TrainingInformer(
        kubernetes.Configuration(), woken.append, asyncio.get_running_loop(), "here"
    )
    watch._live_uids["here", "digits"] = {"u"}
    for ready, wakes in [(1, True), (1, False), (0, False), (1, True)]:
        woken.clear()
        job = {**JOB, "status": {"ready": ready}}
        await watch._on_job(type="MODIFIED", namespace="here", body=job, memo=memo)
        await asyncio.sleep(0)
        assert woken == [("here", "digits")] * wakes


async def test_a_standby_forgets_deleted_trainings():
    """A standby operator that remembered deleted trainings would reconcile them when it gets the
    lease.
    """
    loop = asyncio.get_running_loop()
    queue = WorkQueue(None)  # type: ignore[arg-type]
    watch = TrainingInformer(
        kubernetes.Configuration(), queue.enqueue, loop, "here", queue.enqueue_deleted
    )

    async def keys(type, uid):
        await watch._on_training(type, "here", "digits", uid, TRAINING, {})
        await watch._on_job(type="DELETED", namespace="here", body=JOB, memo=kopf.Memo())
        await asyncio.sleep(0)
        return queue.keys

    assert await keys("ADDED", "old") == 1
    assert await keys("ADDED", "new") == 1
    assert await keys("DELETED", "old") == 1, "kopf reports each uid by itself, in any order"
    assert await keys("DELETED", "new") == 0
