"""Carries out a `ModelPlan`. A transfer is named after its model, so that tasks share it."""

import contextlib
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from fedoperator.protocol.listing import OfferedTask
from fedoperator.protocol.offers import Offer
from fedoperator.sites.agent.model_plan import ModelPlan, Way
from fedoperator.sites.agent.models import base_models, catch_up, patches, unfinished_downloads
from fedoperator.sites.agent.models.download import fetch_model
from fedoperator.sites.agent.request_errors import track_request
from fedoperator.sites.agent.state import Agent
from fedoperator.sites.agent.status_lines import format_title
from fedoperator.sites.agent.transport.client import GatewayClient
from fedoperator.sites.records import base_cache, nofollow, storage
from fedtrain.common.sizes import format_bytes
from fedtrain.contract import Role


@dataclass(frozen=True, slots=True)
class ModelActions:
    """The ways in which the `agent` gets the models for the `offer` of a `task`."""

    agent: Agent
    task: OfferedTask
    offer: Offer

    def carry_out(self, plan: ModelPlan) -> None:
        folder = self.agent.folder
        for begun, obstacle in plan.drop.items():
            if begun.is_patches and isinstance(plan.way, patches.PatchPlan):
                # Each patch is compared with its descriptor before its download resumes.
                target = storage.patching_folder(folder, self.offer)
                with contextlib.suppress(OSError):  # the task may have patches already
                    nofollow.move(begun.path, folder.exchange, target)
            nofollow.remove(folder.exchange, begun.path)
            self._note_setback(obstacle)
        match plan.way:
            case Way.VERIFY_BASE | Way.FETCH_BASE:
                self._obtain_base(plan.way)
            case unfinished_downloads.Download():
                self._finish(plan.way)
            case patches.PatchPlan():
                self._patch(plan.way)
            case Way.FETCH_WHOLE:
                self._fetch_whole()

    def _obtain_base(self, way: Way) -> None:
        base, folder = self.offer.base, self.agent.folder
        assert base is not None

        def on_provided(stats: base_cache.FileStats | None) -> None:
            if stats is None:
                self._log(f"removed a damaged copy of {base.hub}")
            else:
                self.agent.verified[self.offer.task.uid, base.digest] = stats

        name, files = base_cache.subpath(base.digest), self.task.base_files
        if way is Way.VERIFY_BASE:
            doing = f"verifying the cached base model {base.hub}"
            self._start(name, doing, lambda _: base_models.verify(base, folder), on_provided)
        else:
            doing = f"downloading the base model {base.hub} ({format_bytes(base.size)})"
            fetch = partial(base_models.fetch, offer=self.offer, files=files, folder=folder)
            self._start(name, doing, fetch, on_provided)

    def _finish(self, begun: unfinished_downloads.Download) -> None:
        self.agent.records[self.offer.id].finishing = begun.model_name
        doing = f"finishing the download of round {begun.round}'s model"
        run = partial(catch_up.finish_model, folder=self.agent.folder, task=self.task, begun=begun)
        self._start(begun.model_name, doing, run, self._note_setback)

    def _patch(self, plan: patches.PatchPlan) -> None:
        def on_patched(fault: str) -> None:
            if fault:
                self._log(f"cannot patch its model, and takes the whole one: {fault}")

        doing = f"patching the global model ({format_bytes(plan.size)})"
        patch = partial(patches.patch_model, folder=self.agent.folder, plan=plan)
        self._start(storage.model_name(self.offer), doing, patch, on_patched)

    def _fetch_whole(self) -> None:
        agent, offer, files = self.agent, self.offer, self.task.files
        name, is_set = storage.model_name(offer), offer.task.role is Role.OPEN
        waiting = [one.id for one in agent.list_open_offers() if storage.model_name(one) == name]

        def fetch(client: GatewayClient) -> None:
            assert offer.task.model is not None
            # A set of updates has no digest: the key holder checks the signatures in the set.
            digest = None if is_set else offer.task.model.digest
            staged = storage.staging_folder(agent.folder, offer)
            route, is_frequent = ("offers", offer.id, "model"), offer.resident
            fetch_model(client, route, files, staged, digest, is_frequent=is_frequent)
            storage.replace_model(agent.folder, offer, staged)

        def on_fetched(_: None) -> None:
            for offer_id in waiting:
                agent.records[offer_id].has_fetched = True

        what = "the list of updates" if is_set else "the global model"
        doing = f"downloading {what} ({format_bytes(sum(files.values()))})"
        self._start(name, doing, fetch, on_fetched)

    def _start[T](
        self, name: str, doing: str, run: Callable[[GatewayClient], T], then: Callable[[T], None]
    ) -> None:
        if self.agent.requests.can_start(name):
            self._log(f"is {doing}")
            future = self.agent.transfers.start(self.offer.id, run)
            track_request(self.agent, name, future, then, self.offer.id)

    def _note_setback(self, obstacle: catch_up.Obstacle | None) -> None:
        if obstacle is not None:
            self.agent.records[self.offer.id].setback = obstacle.reason
            detail = f" ({obstacle.detail})" if obstacle.detail else ""
            self._log(f"is starting over, because {obstacle.reason}{detail}")

    def _log(self, text: str) -> None:
        self.agent.log(f"{format_title(self.offer)} {text}")
