"""Watches FederatedTrainings and their Jobs, and tells `workqueue` which trainings have changed."""

import asyncio
from collections.abc import Callable, Mapping
from typing import Any

import kopf
from kubernetes.aio import client as kubernetes

from fedoperator.api import GROUP, VERSION
from fedoperator.api import training as training_api
from fedoperator.controller import predicates
from fedoperator.controller.work_queue import Key
from fedoperator.kube.informer import Informer, WatchSpec
from fedoperator.resources.labels import TRAINING_LABEL


class TrainingInformer(Informer):
    """Watches the cluster. `on_change` is called for a changed training, and `on_delete` (by default `on_change`)
    for a deleted training, both in the thread of `loop`."""

    def __init__(
        self,
        configuration: kubernetes.Configuration,
        on_change: Callable[[Key], None],
        loop: asyncio.AbstractEventLoop,
        namespace: str = "",
        on_delete: Callable[[Key], None] | None = None,
    ) -> None:
        streams = (
            WatchSpec(GROUP, VERSION, training_api.PLURAL, self._on_training),
            WatchSpec("batch", "v1", "jobs", self._on_job, TRAINING_LABEL),
        )
        super().__init__(configuration, loop, namespace, streams)
        self._on_change = on_change
        self._on_delete = on_delete or on_change
        self._live_uids: dict[Key, set[str]] = {}
        """Name of a training → uids of the existing trainings of that name. A name has two uids if
        the deletion of the old training is reported after the creation of the new training. The
        operator ignores a Job whose training no longer exists, as garbage collection deletes the
        Job."""

    async def _on_training(
        self,
        type: str | None,
        namespace: str | None,
        name: str,
        uid: str,
        body: kopf.Body,
        **_: Any,
    ) -> None:
        key = (namespace or "", name)
        uids = self._live_uids.pop(key, set()) - {uid}
        if type != "DELETED":
            uids.add(uid)
        if not uids:
            self._loop.call_soon_threadsafe(self._on_delete, key)
            return
        self._live_uids[key] = uids
        if type != "MODIFIED" or predicates.needs_reconcile(body):
            self._loop.call_soon_threadsafe(self._on_change, key)

    async def _on_job(
        self,
        type: str | None,
        namespace: str | None,
        body: Mapping[str, Any],
        memo: kopf.Memo,
        **_: Any,
    ) -> None:
        """Make the operator reconcile a training whose Job was deleted, has changed, or is in the
        first list of Jobs (type None).

        A Job that is added later was mostly created by this operator just before.
        memo: kopf's memory of the Job, which lasts as long as the Job.
        """
        previous, memo["told"] = memo.get("told"), predicates.job_facts(body)
        if type in (None, "DELETED") or (memo["told"] and memo["told"] != previous):
            labels = body["metadata"].get("labels") or {}
            key = (namespace or "", labels.get(TRAINING_LABEL, ""))
            if key in self._live_uids:
                self._loop.call_soon_threadsafe(self._on_change, key)
