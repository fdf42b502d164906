"""The part of a training from which the gateway makes each site's `TrainingNotice`."""

from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from typing import Annotated, Any, Self

from pydantic import BeforeValidator

from fedoperator.api.guarantee import Exposure
from fedoperator.api.site import MAX_MEMBERS
from fedoperator.api.starting_model import StartingModel
from fedoperator.api.training import Training
from fedoperator.protocol.message import validate
from fedoperator.protocol.notices import IDLE_PHASES, CardFacts, Introduction
from fedoperator.protocol.offers import Offer
from fedoperator.rounds.jobs.building import preview_workload
from fedoperator.rounds.model import continuation
from fedoperator.rounds.privacy import readiness
from fedoperator.verdicts import guarantee, main_metric, memorization
from fedoperator.verdicts.result import find_result
from fedtrain.contract import ModelRef, split_digest


@dataclass(frozen=True, slots=True, kw_only=True)
class FinalModel:
    """The result of a training that has succeeded.

    Args:
        folder: Relative to the training's folder on the exchange.
        digest: That of the model's tensors only.
        last_folder: The folder of the last global model, if the result is an earlier one.
    """

    round: int
    folder: str
    digest: str
    # Unchecked, because an odd fact must cost the site its notice, and not stop the gateway.
    card: Annotated[CardFacts, BeforeValidator(lambda facts: CardFacts(**facts))]
    last_folder: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Announcement:
    """What sites may learn about a training; see `TrainingNotice`.

    Args:
        participants: The names of each site's participants.
        model: None until the training has succeeded, and if spec.shareResult is false.
        requests: The `OfferDocument`s with which each site is asked before its first task.
        roster: The text of the roster, if the gateway is to carry it.
        awaits_sites: Whether round 1 waits until the sites are ready.
        initial_model: The model that they then need, once it exists.
    """

    uid: str
    name: str
    phase: str
    reason: str
    round: int
    rounds: int
    participants: Mapping[str, list[str]]
    key_holders: list[str] = field(default_factory=list)
    exposure: Exposure | None = None
    model: FinalModel | None = None
    requests: Mapping[str, list[dict[str, Any]]] = field(default_factory=dict)
    introduction: Introduction | None = None
    roster: str | None = None
    awaits_sites: bool = False
    initial_model: ModelRef | None = None

    @classmethod
    def from_training(
        cls, training: Training, same_spec: Self | None = None, roster: str | None = None
    ) -> Self:
        """`same_spec` announced the same spec and base model, and saves building the requests."""
        training = training.without_output()
        spec, status = training.spec, training.status
        participants: dict[str, list[str]] = {}
        for participant in spec.participants:
            if participant.site is not None:
                participants.setdefault(participant.site, []).append(participant.name)
        known = same_spec.requests if same_spec and not status.terminal else {}
        is_shared = status.phase == "Succeeded" and spec.share_result is not False
        exposure = guarantee.find_exposure(spec, status)
        # A suspension lets an aggregation finish, which is just when sites take a head start.
        has_head_start = spec.recipe is not None and spec.recipe.head_start
        stops_early = has_head_start and spec.suspend and status.phase not in IDLE_PHASES
        awaits_sites = readiness.needs_sites(training)
        initial = None
        if awaits_sites and (model := status.global_model) is not None:
            initial = ModelRef(path=model.folder, digest=model.digest)
        return cls(
            uid=training.uid,
            name=training.name,
            phase="Suspended" if stops_early else status.phase,
            # Why a running training waits is usually about another site.
            reason=status.reason if status.phase in IDLE_PHASES else "",
            round=status.round,
            rounds=spec.rounds,
            participants=participants,
            key_holders=spec.key_holders,
            exposure=None if exposure == Exposure() else exposure,
            model=_describe_final_model(training) if is_shared else None,
            requests=known or _build_requests(training, participants),
            introduction=None if status.terminal else _introduce(training, roster is not None),
            roster=roster,
            awaits_sites=awaits_sites,
            initial_model=initial,
        )

    @property
    def is_idle(self) -> bool:
        """Whether nothing of the training may run at its sites."""
        return self.phase in IDLE_PHASES

    def to_document(self) -> dict[str, Any]:
        document = asdict(replace(self, requests={}))  # it would copy the requests slowly
        del document["requests"], document["exposure"]
        for key in ("introduction", "roster", "initial_model"):
            if document[key] is None:
                del document[key]
        if not self.awaits_sites:
            del document["awaits_sites"]
        if self.exposure is not None:
            document["exposure"] = self.exposure.model_dump()
        if self.introduction is not None and self.introduction.start is not None:
            document["introduction"]["start"] = self.introduction.start.model_dump()
        if self.model is not None and self.model.card.metric is None:
            card = document["model"]["card"]
            del card["metric"], card["less_is_better"]
        for key in ("checked", "missing_evaluators", "missing_updates", "missing_at_end"):
            if self.model is not None and getattr(self.model.card, key) is None:
                del document["model"]["card"][key]
        if self.model is not None and self.model.last_folder is None:
            del document["model"]["last_folder"]
        return document | ({"requests": self.requests} if self.requests else {})

    @classmethod
    def from_document(cls, document: Mapping[str, Any]) -> Self:
        """Read what `to_document` of this version has written."""
        return validate(cls, document, by_alias=False, by_name=True)


def _introduce(training: Training, has_roster: bool) -> Introduction:
    spec = training.spec
    names = tuple(one.name for one in spec.participants)
    # A coordinator that has asked for none of this may not want its sites to know each other.
    is_open = (spec.purpose or spec.contact or has_roster) and len(names) <= MAX_MEMBERS
    return Introduction(
        purpose=spec.purpose,
        contact=spec.contact,
        members=names if is_open else (),
        shares_result=spec.share_result is not False,
        has_roster=has_roster,
        start=_describe_start(training, names_members=bool(is_open)),
    )


def _describe_start(training: Training, *, names_members: bool) -> StartingModel | None:
    spec, earlier = training.spec, training.status.earlier
    if spec.model.earlier is None:
        return StartingModel(source="Files" if spec.model.is_given else "Script")
    if earlier is None:
        return None
    start = StartingModel(
        source="Training", name=earlier.name, uid=earlier.uid, round=earlier.model.round
    )
    if (sites := earlier.participants) is None:
        return start
    new = [one.name for one in spec.participants if sites.get(one.name) != (one.site or "")]
    return start.replace(has_newcomers=bool(new), newcomers=new if names_members else None)


def _build_requests(
    training: Training, participants: Mapping[str, list[str]]
) -> dict[str, list[dict[str, Any]]]:
    """Each site's requests, once the image and the models that a request names are known."""
    spec, status = training.spec, training.status
    if status.terminal or spec.lacks_image or (spec.model.hub and status.base is None):
        return {}
    if continuation.is_unpinned(training):
        return {}
    return {
        site: [Offer.from_workload(preview_workload(training, one)).to_document() for one in names]
        for site, names in participants.items()
    }


def _describe_final_model(training: Training) -> FinalModel | None:
    spec, base, last = training.spec, training.status.base, training.status.global_model
    result = find_result(training)
    if result is None or last is None:
        return None
    model, goal = result.model, main_metric.find_own(spec)
    unscored = result.coverage.missing if result.coverage else 0
    card = CardFacts(
        base_hub=base.hub if base else None,
        base_commit=base.commit if base else None,
        epsilon=spec.budget.epsilon if spec.budget else None,
        delta=spec.budget.delta if spec.budget else None,
        system_prompt=spec.recipe.system_prompt if spec.recipe else None,
        metric=goal.metric if goal else None,
        less_is_better=goal.less_is_better if goal else None,
        checked=min(memorization.count_checked(training, model.round), len(spec.by_name)) or None,
        missing_evaluators=unscored or None,
        missing_updates=len(result.absent) or None,
        missing_at_end=len(result.missing_at_end) or None,
    )
    return FinalModel(
        round=model.round,
        folder=model.folder,
        digest=split_digest(model.digest)[0],
        card=card,
        last_folder=None if last.round == model.round else last.folder,
    )
