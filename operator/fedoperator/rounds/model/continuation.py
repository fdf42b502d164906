"""Continues from the earlier training that `spec.model.from` names: its result, or another round.

Before round 0 begins, the controller or `fedtrain run` finds that training and pins its model in
status.earlier. The task `init` then copies the model, after which nothing refers to the earlier
training or its files.
"""

import zlib
from collections.abc import Iterator

from fedoperator.api.adapters import BaseModel
from fedoperator.api.base import GlobalModel
from fedoperator.api.guarantee import Exposure, GuaranteeStatus
from fedoperator.api.round import FederatedRound
from fedoperator.api.status import EarlierTraining
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.common.formatting import join_first
from fedoperator.rounds.observed import KEY_HOLDER_RESTORED, Problem
from fedoperator.verdicts import guarantee
from fedoperator.verdicts.result import find_result, is_kept, list_ranked
from fedtrain import contract

FIELD = "spec.model.from"
MISSING = "EarlierTrainingMissing"
UNFINISHED = "EarlierTrainingUnfinished"
SHAPING_SETTINGS = ("name", "multiLabel", "freezeBase", "loraAlpha", "loraLayers", "targetModules")
"""The settings of a recipe that decide which tensors its model has, and what they mean."""
_VALUE_LIMIT = 120


def is_unpinned(training: Training) -> bool:
    """Whether the earlier training still has to be found."""
    status = training.status
    has_start = status.earlier is not None or status.global_model is not None
    return training.spec.model.earlier is not None and not has_start and not status.terminal


def find_model(
    earlier: Training, number: int | None, record: FederatedRound | None
) -> GlobalModel | Problem:
    """The result of a finished training, or else its model of the round `number`, for which
    `record` is its FederatedRound if that still exists."""
    result, last = find_result(earlier), earlier.status.global_model
    assert result is not None, "it has finished"
    assert last is not None
    if number is None:
        return result.model
    named = (*list_ranked(earlier), last, record.status.global_model if record else None)
    known = {model.round: model for model in named if model is not None}
    if number in known and is_kept(earlier, number):
        return known[number]
    recorded = set(range(last.round, -1, -1)[: earlier.spec.history]) - {number}
    kept = [str(n) for n in sorted(recorded | known.keys()) if is_kept(earlier, n)]
    message = f"{earlier.name} has no model of round {number}; it has kept {join_first(kept, 40)}"
    return Problem(reason=MISSING, message=message)


def find_problem(
    spec: TrainingSpec, earlier: Training, record: FederatedRound | None = None
) -> Problem | None:
    """Why a training with this spec cannot continue from `earlier`, at least for now. `record` is
    the round that the spec chooses, if it does and that still exists."""
    status, start = earlier.without_output().status, f"{FIELD}: {earlier.name}"
    if status.phase == "Failed":
        remedy = "to start from its last model anyway, import it with model.claimName and path"
        message = f"{start} has failed ({status.reason}), so it has no final model; {remedy}"
        return Problem(reason="EarlierTrainingFailed", message=message)
    # A training that has lost its key holders stays blocked, and publishes no further model.
    is_final = status.phase == "Succeeded" or status.reason == KEY_HOLDER_RESTORED
    if not is_final or status.global_model is None:
        message = f"{start} has no final model yet, because it is {status.phase}; let it finish"
        return Problem(reason=UNFINISHED, message=message)
    if isinstance(model := find_model(earlier, spec.model.earlier_round, record), Problem):
        return Problem(reason=model.reason, message=f"{FIELD}: {model.message}")
    if earlier.spec.is_rehearsal and not spec.is_rehearsal:
        why = "whose throwaway keys did not protect the data in its model"
        message = f"{start} was a rehearsal, {why}; remove model.from to train a new model"
        return Problem(reason="EarlierModelMismatch", message=message)
    differences = [*_compare_bases(spec, earlier), *_compare_shapes(spec, earlier.spec)]
    if not differences:
        return None
    remedy = "use the same values, or remove model.from to train a new model"
    message = f"{start} trained another kind of model: {'; '.join(differences)}; {remedy}"
    return Problem(reason="EarlierModelMismatch", message=message)


def pin(
    training: Training,
    earlier: Training,
    folder: str | None = None,
    record: FederatedRound | None = None,
) -> Training:
    """Record the model of `earlier`, for which `find_problem` found none. `folder` is its
    --out folder, or None on a cluster."""
    spec, model = earlier.spec, find_model(earlier, training.spec.model.earlier_round, record)
    assert isinstance(model, GlobalModel)
    pinned = EarlierTraining(
        name=earlier.name,
        uid=earlier.uid,
        claim_name=None if folder else spec.exchange.claim_for(earlier.name),
        folder=folder,
        model=model.replace(base_model=_find_base_digest(earlier)),
        base=earlier.status.base,
        privacy=guarantee.describe_record(earlier),
        participants={one.name: one.site or "" for one in spec.participants},
        seed=zlib.crc32(model.digest.encode()) % 2**31,
    )
    status = training.status.replace(earlier=pinned)
    if guarantee.find_exposure(spec, earlier.status).earlier_without_noise:
        inherited = GuaranteeStatus(exposure=Exposure(earlier_without_noise=True))
        status = status.replace(guarantee=inherited)
    return training.replace(status=status)


def mix_seed(training: Training) -> int:
    """The seed of the tasks. With spec.seed alone, a training of less than an epoch would read the
    very records that the earlier one has read."""
    earlier = training.status.earlier
    if earlier is None or earlier.seed is None:
        return training.spec.seed
    return training.spec.seed ^ earlier.seed


def pin_base(training: Training) -> BaseModel | None:
    """spec.model.base, with the commit and the digest that the earlier training used."""
    base, earlier = training.spec.model.base, training.status.earlier
    if base is None or earlier is None:
        return base
    revision = earlier.base.commit if earlier.base and base.hub else base.revision
    return base.replace(revision=revision, digest=earlier.model.base_model or base.digest)


def build_task(training: Training, attempt: int) -> contract.ContinueTask:
    """The task that copies the earlier model into round 0."""
    earlier = training.status.earlier
    assert earlier is not None, "it is pinned before round 0 begins"
    root = contract.IMPORT_MOUNT if earlier.folder is None else f"{earlier.folder}/exchange"
    return contract.ContinueTask(
        training=training.name,
        uid=training.uid,
        round=0,
        attempt=attempt,
        output=contract.global_folder(0, attempt),
        source=f"{root}/{earlier.model.path.rpartition('/')[0]}",
        earlier=earlier.name,
        digest=contract.split_digest(earlier.model.digest)[0],
        privacy=earlier.privacy,
        base_model=earlier.model.base_model,
        classes=_list_classes(training.spec),
    )


def _list_classes(spec: TrainingSpec) -> list[str] | None:
    recipe = spec.recipe
    if recipe is None or not recipe.labels:
        return None
    return contract.name_tags(recipe.labels) if recipe.info.has_tags else list(recipe.labels)


def _find_base_digest(training: Training) -> str | None:
    model, base = training.status.global_model, training.status.base or training.spec.model.base
    return (model.base_model if model else None) or (base.digest if base else None)


def _compare_bases(spec: TrainingSpec, earlier: Training) -> Iterator[str]:
    """A base model may move between the hub and a claim, because its digest is checked later."""
    new, old, fetched = spec.model.base, earlier.spec.model.base, earlier.status.base
    if new is None or old is None:
        names = (base and (base.hub or f"the claim {base.claim_name}") for base in (new, old))
        yield from _compare("model.base", *names)
        return
    if new.hub and fetched:
        yield from _compare("model.base.hub", new.hub, fetched.hub)
        if new.revision not in (None, old.revision):
            yield from _compare("model.base.revision", new.revision, fetched.commit)
    if new.digest and (digest := _find_base_digest(earlier)):
        yield from _compare("model.base.digest", new.digest, digest)


def _compare_shapes(new: TrainingSpec, old: TrainingSpec) -> Iterator[str]:
    """The fields that decide which tensors a model has and what they mean. Participants check the
    rest when they load the model, because only the script knows it."""
    if new.adapters and old.adapters and new.adapters.aggregation == "Factors":
        old = _store_as_factors(old)
    ours, theirs = _describe_shape(new), _describe_shape(old)
    for field in ours:
        if field in theirs:
            yield from _compare(field, ours[field], theirs[field])
    if new.recipe is None or old.recipe is None:
        return
    labels = [contract.normalize_label(label) for label in new.recipe.labels or ()]
    before = {contract.normalize_label(label): label for label in old.recipe.labels or ()}
    if lost := [label for key, label in before.items() if key not in labels]:
        yield f"recipe.labels lacks {', '.join(lost)[:_VALUE_LIMIT]}, but can only gain labels"
    elif old.model.is_checkpoint:  # Its config need not name the head's rows.
        yield from _compare("recipe.labels", labels, list(before))


def _describe_shape(spec: TrainingSpec) -> dict[str, object]:
    adapters, recipe = spec.adapters, spec.recipe
    shape: dict[str, object] = {
        "adapters.aggregation": adapters and adapters.aggregation,
        "adapters.rank": adapters and adapters.rank,
        "exchange.include": sorted(spec.exchange.include or ()) or None,
        "exchange.exclude": sorted(spec.exchange.exclude or ()) or None,
    }
    if recipe is None:
        return shape
    settings = recipe.to_dict() | {"targetModules": sorted(recipe.target_modules or ())}
    return shape | {f"recipe.{name}": settings.get(name) or None for name in SHAPING_SETTINGS}


def _store_as_factors(spec: TrainingSpec) -> TrainingSpec:
    """Product keeps α/r inside B, so a recipe's model is the same as with Factors and α = r."""
    adapters, recipe = spec.adapters, spec.recipe
    if recipe is None or adapters is None or adapters.aggregation != "Product":
        return spec
    return spec.replace(
        adapters=adapters.replace(aggregation="Factors"),
        recipe=recipe.replace(lora_alpha=adapters.rank or contract.DEFAULT_RANK),
    )


def _compare(field: str, new: object, old: object) -> Iterator[str]:
    if new != old:
        now, then = ("not set" if one is None else str(one)[:_VALUE_LIMIT] for one in (new, old))
        yield f"{field} is {now}, but was {then}"
