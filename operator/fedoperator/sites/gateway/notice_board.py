"""Makes each site's notices about its trainings, and decides who gets a final model."""

import asyncio
import contextlib
import functools
import json
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import replace
from pathlib import Path

from fedoperator.protocol import notices
from fedoperator.protocol.announcement import Announcement, FinalModel
from fedoperator.protocol.listing import OfferedTask
from fedoperator.protocol.notices import TrainingNotice, TrainingResult
from fedoperator.protocol.offers import InvalidOffer, Offer
from fedoperator.sites.gateway import model_files, patches
from fedoperator.sites.gateway.model_files import ModelFiles
from fedtrain.contract import MANIFEST_FILE, parse_global_folder, training_folder


class NoticeBoard:
    """The announcements of all trainings. Only the event loop calls `post` and `change_event`. The
    methods that make notices read the `exchange`, and any thread may call them."""

    def __init__(self, exchange: Path) -> None:
        self._exchange = exchange
        self._by_site: Mapping[str, Mapping[str, Announcement]] | None = None
        self._changes: dict[str, asyncio.Event] = {}

    def post(self, announcements: Iterable[Announcement] | None) -> None:
        """Replace all announcements; None means that the gateway cannot read the trainings."""
        before, after = self._by_site or {}, defaultdict[str, dict[str, Announcement]](dict)
        for announcement in announcements or ():
            for site in announcement.participants:
                after[site][announcement.uid] = announcement
        self._by_site = None if announcements is None else dict(after)
        for site in before.keys() | after.keys():
            if _summarize(site, before.get(site, {})) != _summarize(site, after.get(site, {})):
                self._changes.pop(site, asyncio.Event()).set()

    def change_event(self, site: str) -> asyncio.Event:
        """An event that is set when the site should hear of a change at once."""
        return self._changes.setdefault(site, asyncio.Event())

    def list_notices(self, site: str) -> list[TrainingNotice] | None:
        """The site's notices, or None while the trainings are unknown."""
        if (by_site := self._by_site) is None:
            return None
        # If there are too many, leave out trainings that are over rather than running ones.
        found = sorted(by_site.get(site, {}).values(), key=lambda one: (one.is_idle, one.uid))
        return [self._build_notice(site, one)[0] for one in found[: notices.MAX_NOTICES]]

    def list_requests(self, site: str) -> dict[str, Offer]:
        """The offers by id that ask for the site's consent before its first tasks."""
        trainings = (self._by_site or {}).get(site, {}).values()
        offers = []
        for document in (one for training in trainings for one in training.requests.get(site, ())):
            with contextlib.suppress(InvalidOffer):  # its first task will say what is wrong
                offers.append(Offer.from_document(document, is_early=True))
        return {offer.id: offer for offer in offers}

    def find_request(self, site: str, offer_id: str) -> Offer | None:
        return self.list_requests(site).get(offer_id)

    def find_probe(self, site: str, offer_id: str) -> Offer | None:
        """The task that a site runs for itself before it answers a request, for its downloads."""
        for offer in self.list_requests(site).values():
            model = self.describe_wait(site, OfferedTask(offer=offer)).model
            if model is not None and (probe := offer.to_probe(model)).id == offer_id:
                return probe
        return None

    def describe_wait(self, site: str, request: OfferedTask) -> OfferedTask:
        """Add to a request whether its training waits for the answer, and the initial model."""
        assert request.offer is not None
        training = (self._by_site or {}).get(site, {}).get(request.offer.task.uid)
        if training is None or not training.awaits_sites:
            return request
        return replace(request, is_awaited=True, model=training.initial_model)

    def find_name(self, site: str, uid: str) -> str | None:
        """The name of the training `uid`, if it has a participant at the site."""
        announcement = (self._by_site or {}).get(site, {}).get(uid)
        return None if announcement is None else announcement.name

    def find_roster(self, site: str, uid: str) -> str | None:
        announcement = (self._by_site or {}).get(site, {}).get(uid)
        return None if announcement is None else announcement.roster

    def find_result(self, site: str, uid: str) -> tuple[TrainingNotice, ModelFiles] | None:
        """The notice and the final model of the training `uid`, if the site may have that model."""
        announcement = (self._by_site or {}).get(site, {}).get(uid)
        if announcement is None:
            return None
        notice, model = self._build_notice(site, announcement)
        return None if model is None else (notice, model)

    def _build_notice(
        self, site: str, training: Announcement
    ) -> tuple[TrainingNotice, ModelFiles | None]:
        notice = TrainingNotice(
            uid=training.uid,
            name=training.name,
            phase=training.phase,
            reason=training.reason,
            round=training.round,
            rounds=training.rounds,
            participants=tuple(training.participants[site]),
            key_holders=tuple(training.key_holders),
            exposure=training.exposure,
            introduction=training.introduction,
        )
        if training.phase != "Succeeded":
            return notice, None
        if (final := training.model) is None:
            return replace(notice, withheld=notices.NOT_SHARED), None
        root = self._exchange / training_folder(training.name, training.uid)
        try:
            modified_at = (root / final.folder / MANIFEST_FILE).stat().st_mtime_ns
            model, result, contributors = _read_result(root, final, modified_at)
        except OSError, ValueError, KeyError:  # this must not keep the site from its other work
            return replace(notice, withheld=notices.MODEL_MISSING), None
        if contributors.isdisjoint(notice.participants):
            return replace(notice, withheld=notices.NO_CONTRIBUTION), None
        return replace(notice, result=result), model


def _summarize(site: str, announcements: Mapping[str, Announcement]) -> dict[str, object]:
    """The facts whose change is worth waking a site for. Each round passes through several phases,
    and the sites can learn of those with their next listing."""
    return {
        uid: (
            one.is_idle and one.phase,
            one.model,
            one.initial_model,
            one.participants[site],
            one.requests.get(site),
        )
        for uid, one in announcements.items()
    }


@functools.lru_cache(maxsize=notices.MAX_NOTICES)
def _read_result(
    root: Path, final: FinalModel, _modified_at: int
) -> tuple[ModelFiles, TrainingResult, frozenset[str]]:
    """A final model, and the participants that have had an update accepted in any round."""
    model = model_files.read_global_model(root / final.folder, is_final=True)
    sizes = patches.describe_chain(patches.read_chain(root, final.folder, final.digest))
    result = TrainingResult(
        round=final.round, digest=final.digest, files=model.sizes, patches=sizes, card=final.card
    )
    last = model
    if final.last_folder is not None:  # only its manifest knows who contributed after the result
        last = model_files.read_global_model(root / final.last_folder, is_final=True)
        result = replace(result, last_round=parse_global_folder(final.last_folder)[0])
    return model, result, frozenset(json.loads(last.manifest).get("last_accepted", ()))
