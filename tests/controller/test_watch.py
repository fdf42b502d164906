"""Tests that the operator's watch of the API server reports when it has ended, whatever the cause
is.
"""

import asyncio
import gc
import json
import threading
from collections.abc import AsyncIterator

import kopf
import pytest
from aiohttp import web
from kubernetes.aio import client as kubernetes

from fedoperator.controller.watch import TrainingInformer
from fedoperator.controller.work_queue import WorkQueue
from fedoperator.kube.informer import Informer, WatchSpec
from tests.support.tiers import for_release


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


class FailingWatch:
    """An API server whose first watch ends with an error, while a second Job appears."""

    def __init__(self, code: int, *, is_event: bool) -> None:
        self._status = {"kind": "Status", "apiVersion": "v1", "code": code, "message": "failed"}
        self._is_event = is_event
        self._names = ["before"]

    async def answer(self, request: web.BaseRequest) -> web.Response:
        jobs = {"name": "jobs", "singularName": "job", "kind": "Job", "namespaced": True}
        namespaces = {"name": "namespaces", "singularName": "namespace", "kind": "Namespace"}
        verbs = {"namespaced": False, "verbs": ["list", "watch", "patch"]}
        version = {"version": "v1"}
        documents = {
            "/api": {"versions": ["v1"]},
            "/api/v1": {"resources": [namespaces | verbs]},
            "/apis": {
                "groups": [{"name": "batch", "preferredVersion": version, "versions": [version]}]
            },
            "/apis/batch/v1": {"resources": [verbs | jobs]},
        }
        if request.path in documents:
            return web.json_response(documents[request.path])
        if not request.query.get("watch"):
            items = [{"metadata": {"name": name, "uid": name}} for name in self._names]
            return web.json_response({"metadata": {"resourceVersion": "1"}, "items": items})
        if "after" in self._names:
            await asyncio.sleep(0.1)
            return web.Response()
        self._names.append("after")
        if not self._is_event:
            return web.json_response(self._status, status=self._status["code"])
        return web.Response(text=json.dumps({"type": "ERROR", "object": self._status}) + "\n")


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("code", "is_event"),
    [(504, True), (410, False), pytest.param(429, True, marks=for_release)],
)
async def test_an_error_in_a_watch_is_followed_by_a_new_list(code, is_event):
    runner = web.ServerRunner(web.Server(FailingWatch(code, is_event=is_event).answer))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    configuration = kubernetes.Configuration()
    configuration.host = f"http://127.0.0.1:{runner.addresses[0][1]}"
    loop, before = asyncio.get_running_loop(), set(threading.enumerate())
    seen = loop.create_future()

    async def note(name: str, **_) -> None:
        if name == "after":
            loop.call_soon_threadsafe(seen.set_result, None)

    informer = Informer(configuration, loop, "here", [WatchSpec("batch", "v1", "jobs", note)])
    watching = asyncio.create_task(informer.run())
    try:
        await asyncio.wait([seen, watching], timeout=30, return_when=asyncio.FIRST_COMPLETED)
        assert not watching.done(), watching.exception()
        assert seen.done()
    finally:
        watching.cancel()
        for thread in set(threading.enumerate()) - before:
            if thread.name == "watch":
                await asyncio.to_thread(thread.join, 60)
        await runner.cleanup()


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
    queue = WorkQueue(None, metrics=None)  # type: ignore[arg-type]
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
