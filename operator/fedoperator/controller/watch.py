"""kopf's handlers, which watch FederatedTrainings and their Jobs.

One round can cause thousands of events, so a handler does no work itself. It only reports which
training has changed. `kube.informer` registers the handlers with kopf, and `fedoperator.__main__`
connects them to `WorkQueue.enqueue` in `work_queue`, which you should read next.
"""

import asyncio
from collections.abc import Callable, Mapping
from typing import Any

import kopf
from kubernetes.aio import client as kubernetes

from fedoperator.api import GROUP, VERSION
from fedoperator.api import training as training_api
from fedoperator.controller import identity, predicates
from fedoperator.controller.work_queue import Key
from fedoperator.kube.informer import Informer, WatchSpec
from fedoperator.resources.labels import TRAINING_LABEL
from fedoperator.resources.metadata import get_label


class TrainingInformer(Informer):
    """Calls `on_change` with the namespace and name of each training that needs to be reconciled.

    If given, `on_delete` is called instead for a deleted training, and `on_urgent` when a site has
    finished a task and may be waiting for the next. All callbacks run in the thread of `loop`.
    """

    def __init__(
        self,
        configuration: kubernetes.Configuration,
        on_change: Callable[[Key], None],
        loop: asyncio.AbstractEventLoop,
        namespace: str = "",
        on_delete: Callable[[Key], None] | None = None,
        on_urgent: Callable[[Key], None] | None = None,
    ) -> None:
        watches = (
            WatchSpec(GROUP, VERSION, training_api.PLURAL, self._on_training),
            WatchSpec("batch", "v1", "jobs", self._on_job, TRAINING_LABEL),
        )
        super().__init__(configuration, loop, namespace, watches)
        self._on_change = on_change
        self._on_delete = on_delete or on_change
        self._on_urgent = on_urgent or on_change
        self._live_uids: dict[Key, set[str]] = {}
        """Key → uids of the trainings of that name; two if the deletion of the old one is reported
        after the creation of the new one. The Jobs of a training that is not listed here are
        ignored, because garbage collection deletes them."""

    async def _on_training(
        self,
        type: str | None,
        namespace: str | None,
        name: str,
        uid: str,
        body: kopf.Body,
        memo: kopf.Memo,
        **_: Any,
    ) -> None:
        """Report a training that is new, deleted or edited, or whose operator or identity changed.

        Other changes of its status are ignored, because the operator has written them itself.
        """
        key = (namespace or "", name)
        # A training that is deleted and applied again has two uids under one name for a moment.
        uids = self._live_uids.pop(key, set()) - {uid}
        if type != "DELETED":
            uids.add(uid)
        if not uids:
            self._loop.call_soon_threadsafe(self._on_delete, key)
            return
        self._live_uids[key] = uids
        marks = (predicates.read_operators(body), identity.read(body))
        has_new_marks = marks != memo.get("marks")
        memo["marks"] = marks
        if type != "MODIFIED" or predicates.needs_reconcile(body) or has_new_marks:
            self._loop.call_soon_threadsafe(self._on_change, key)

    async def _on_job(
        self,
        type: str | None,
        namespace: str | None,
        body: Mapping[str, Any],
        memo: kopf.Memo,
        **_: Any,
    ) -> None:
        """Report a Job that was deleted, has changed, or is in the initial list (type None).

        A Job that is added later was almost always just created by this operator. `memo` is kopf's
        storage for the lifetime of the Job.
        """
        facts = predicates.job_facts(body)
        has_changed = bool(facts) and facts != memo.get("facts")
        memo["facts"] = facts
        if type not in (None, "DELETED") and not has_changed:
            return
        key = (namespace or "", get_label(body, TRAINING_LABEL) or "")
        if key not in self._live_uids:
            return
        if type == "MODIFIED" and predicates.is_urgent(body):
            self._loop.call_soon_threadsafe(self._on_urgent, key)
        else:
            self._loop.call_soon_threadsafe(self._on_change, key)
