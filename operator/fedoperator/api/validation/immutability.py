"""Rules, in CEL and in Python, about fields that cannot change once a training has started."""

import operator
from collections.abc import Iterator
from typing import Any

from pydantic.alias_generators import to_camel

from fedoperator.api.network import Network
from fedoperator.api.personalization import Personalization
from fedoperator.api.status import TrainingStatus
from fedoperator.api.strategy import StrategySpec, cel_lacks_trait
from fedoperator.api.training import TrainingSpec
from fedoperator.api.validation import served
from fedoperator.api.validation.evaluation import cel_has_baseline
from fedoperator.api.validation.result import cel_delivers_best

IMMUTABLE_FIELDS = (
    "strategy",
    "selection",
    "weight",
    "aggregation.precision",
    "compression",
    "adapters",
    "model",
    "parameters",
    "recipe",
    "optimizer_state",
    "exchange",
    "pods",
    "personalization",
    "privacy",
    "seed",
)
"""Fields that cannot change once the training has started, as that would be another training."""

_FIXED_NETWORK = tuple(name for name in Network.model_fields if name != "fetch_egress")

_SECURITY, _FETCH_EGRESS = "spec.security", "spec.network.fetchEgress"
"""Facts about the cluster, which can be corrected until they have been used."""

_ACCESS = "spec.exchange.access"

_OPTIONAL = frozenset({"compression", "adapters", "personalization", "privacy", "recipe"})

IMMUTABLE = (
    "cannot be changed once the training has started; undo the change, or create a new training "
    "(use another name, or delete this one first)"
)
_SECURITY_USED = (
    "cannot be changed once a pod has made the training's folders; undo the change, or create a "
    "new training"
)
_FETCH_EGRESS_USED = "cannot be changed once the base model has been fetched; undo the change"
_NEEDS_SUSPEND = (
    "can change only while the training is suspended; set suspend: true with the change, then false"
)
_PARTICIPANTS_WITH_SCAFFOLD = (
    "cannot be added or removed with SCAFFOLD, because the server's control variate is the mean of "
    "theirs; undo the change, or create a new training"
)
_ROUNDS_WITH_BUDGET = (
    "cannot be changed once the training has started, because the noise for privacy.budget "
    "depends on it; undo the change, or create a new training"
)
_ROUNDS_WITH_ALONE = (
    "cannot be changed with a recipe and the baseline Alone, which has to repeat the same "
    "learning rates; undo the change, or remove Alone from spec.evaluation.baselines"
)
_ROUNDS_ACROSS_ZERO = (
    "cannot be changed from or to 0 once the training has started, because participants agree to "
    "an evaluation and to a training separately; undo the change, or create a new training"
)
_BASELINE_ADDED = (
    "cannot be added once the training has started, because they need the initial model; undo the "
    "change, or create a new training"
)
_RANKING_CHANGED = (
    "Best cannot change its ranking once it has ranked a model, because the models that lost "
    "are deleted; undo the change of keep.metric, stop or evaluation.lessIsBetter, or create a new "
    "training"
)
_PARTICIPANTS_WITH_SEALING = (
    "cannot be added or removed with secure aggregation, whose scale depends on their number; "
    "undo the change, or create a new training"
)
_PARTICIPANT_NEEDS_SUSPEND = (
    "existing participants can change only while the training is suspended; "
    "set suspend: true with the change, then false"
)


def _api_path(name: str) -> str:
    return ".".join(["spec", *map(to_camel, name.split("."))])


def _cel_unchanged(field: str) -> str:
    """A CEL expression that is true if an optional field has not changed."""
    here, there = f"has(self.{field})", f"has(oldSelf.{field})"
    return f"({here} == {there} && (!{here} || self.{field} == oldSelf.{field}))"


def _cel_ranking(spec: str) -> tuple[str, ...]:
    """CEL expressions for the values of `_read_ranking`."""
    keep, stop = f"{spec}.keep.metric", f"{spec}.stop"
    stop_ranks = f"has({stop}) && !has({keep})"
    has_mode = f"has({stop}) && has({stop}.mode) && (!has({keep}) || {keep} == {stop}.metric)"
    return (
        f"(has({keep}) ? {keep} : has({stop}) ? {stop}.metric : '')",
        f"({stop_ranks} ? {stop}.of : 'Mean')",
        f"({has_mode} ? {stop}.mode : '')",
    )


def _read_ranking(spec: TrainingSpec) -> tuple[str, str, str]:
    """The metric that ranks the models, which of its values counts, and its stop.mode if any."""
    ranking, stop = spec.ranking, spec.stop
    if ranking is None:
        return "", "Mean", ""
    mode = stop.mode if stop and stop.metric == ranking.metric else None
    return ranking.metric, ranking.of, mode or ""


def _cel_has_same_ranking() -> str:
    pairs = zip(_cel_ranking("self.spec"), _cel_ranking("oldSelf.spec"), strict=True)
    same = " && ".join(f"{new} == {old}" for new, old in pairs)
    new, old = "self.spec.evaluation", "oldSelf.spec.evaluation"
    return f"{same} && (!has({new}) || !has({old}) || {new}.lessIsBetter == {old}.lessIsBetter)"


def _has_same_ranking(old: TrainingSpec, new: TrainingSpec) -> bool:
    lists = {frozenset(spec.evaluation.less_is_better) for spec in (old, new) if spec.evaluation}
    return _read_ranking(old) == _read_ranking(new) and len(lists) <= 1


def transition_rules() -> Iterator[tuple[str, str, str]]:
    """(field, CEL rule, message) for each change that is rejected once a training has started."""
    # spec.parameters has no schema, so Kubernetes 1.37 compares only the keys that both specs have
    # and misses a renamed parameter. `codegen.admission_policy` catches that.
    before = "!has(oldSelf.status) || !has(oldSelf.status.round)"
    for name in IMMUTABLE_FIELDS:
        field = _api_path(name)
        same = f"self.{field} == oldSelf.{field}"
        if name in _OPTIONAL:
            same = _cel_unchanged(field)
        yield field, f"{before} || {same}", IMMUTABLE
    same = " && ".join(_cel_unchanged(_api_path(f"network.{name}")) for name in _FIXED_NETWORK)
    yield "spec.network", f"{before} || ({same})", IMMUTABLE
    same = _cel_unchanged(_FETCH_EGRESS)
    yield _FETCH_EGRESS, f"{before} || !has(oldSelf.status.base) || {same}", _FETCH_EGRESS_USED
    prepared = "oldSelf.status.preparedGeneration"
    unused = f"(oldSelf.status.round == 0 && (!has({prepared}) || {prepared} == 0))"
    same = f"self.{_SECURITY} == oldSelf.{_SECURITY}"
    yield _SECURITY, f"{before} || {unused} || {same}", _SECURITY_USED
    is_mounted = "oldSelf.?status.?exchangeAccess.orValue('') != 'Served'"
    yield _ACCESS, f"{is_mounted} || {served.cel_can_serve('self.spec')}", served.NEEDS_MOUNT
    same = "(self.spec.rounds == 0) == (oldSelf.spec.rounds == 0)"
    yield "spec.rounds", f"{before} || {same}", _ROUNDS_ACROSS_ZERO
    private = "(has(self.spec.privacy) && has(self.spec.privacy.budget))"
    same = "self.spec.rounds == oldSelf.spec.rounds"
    yield "spec.rounds", f"{before} || !{private} || {same}", _ROUNDS_WITH_BUDGET
    repeats = f"(has(self.spec.recipe) && {cel_has_baseline('Alone', 'self.spec')})"
    yield "spec.rounds", f"{before} || !{repeats} || {same}", _ROUNDS_WITH_ALONE
    known = " && ".join(
        f"(!{cel_has_baseline(name, 'self.spec')} || {cel_has_baseline(name, 'oldSelf.spec')})"
        for name in ("Initial", "Alone")
    )
    yield "spec.evaluation.baselines", f"{before} || ({known})", _BASELINE_ADDED
    new, old = cel_delivers_best("self.spec"), cel_delivers_best("oldSelf.spec")
    yield "spec.result", f"{before} || {new} == {old}", IMMUTABLE
    same = _cel_has_same_ranking()
    unranked = f"{before} || !has(oldSelf.status.result)"
    yield "spec.result", f"{unranked} || !{new} || !{old} || ({same})", _RANKING_CHANGED
    new, old = "self.spec.participants", "oldSelf.spec.participants"
    # In CEL, the sum of two lists keyed by name has each name once.
    same = f"size({new}) == size({old}) && size({new} + {old}) == size({old})"
    other = cel_lacks_trait("control_variates", "self.spec")
    yield "spec.participants", f"{before} || {other} || ({same})", _PARTICIPANTS_WITH_SCAFFOLD
    other = "!has(self.spec.privacy) || !has(self.spec.privacy.keyHolders)"
    yield "spec.participants", f"{before} || {other} || ({same})", _PARTICIPANTS_WITH_SEALING
    before += " || self.spec.suspend"
    unchanged = "self.spec.trainer == oldSelf.spec.trainer"
    yield "spec.trainer", f"{before} || {unchanged}", _NEEDS_SUSPEND
    unchanged = _cel_unchanged("spec.scheduling")
    yield "spec.scheduling", f"{before} || {unchanged}", _NEEDS_SUSPEND
    # In CEL, adding two keyed lists keeps the later entry for each name, and equality ignores the
    # order. So the two sums differ only if a participant in both lists changed. This takes linear
    # time, whereas looking up each old participant in the new list would be too expensive.
    yield (
        "spec.participants",
        f"{before} || {new} + {old} == {old} + {new}",
        _PARTICIPANT_NEEDS_SUSPEND,
    )


def is_equal(old: Any, new: Any) -> bool:
    """Whether two values are equal for Kubernetes, where 1.0 equals 1, but true does not."""
    if isinstance(old, bool) or isinstance(new, bool):
        return old is new
    if isinstance(old, dict) and isinstance(new, dict):
        return old.keys() == new.keys() and all(is_equal(old[key], new[key]) for key in old)
    if isinstance(old, list) and isinstance(new, list):
        pairs = zip(old, new, strict=False)
        return len(old) == len(new) and all(is_equal(*pair) for pair in pairs)
    if isinstance(old, Personalization | StrategySpec) and isinstance(new, type(old)):
        return is_equal(old.to_dict(), new.to_dict())
    return bool(old == new)


def is_fixed(field: str, spec: TrainingSpec) -> bool:
    """Whether only a new training allows a rejected change of the field with this path."""
    if field == "spec.rounds":
        return spec.budget is not None
    others = ("spec.result", "spec.network", _SECURITY, _FETCH_EGRESS)
    return field in others or field in map(_api_path, IMMUTABLE_FIELDS)


def find_late_corrections(
    old: TrainingSpec, new: TrainingSpec, status: TrainingStatus
) -> Iterator[tuple[str, str]]:
    """(field, message) for each changed field that may be corrected only until it is used."""
    if status.has_prepared and old.security.to_dict() != new.security.to_dict():
        yield _SECURITY, _SECURITY_USED
    if status.base is not None and old.network.fetch_egress != new.network.fetch_egress:
        yield _FETCH_EGRESS, _FETCH_EGRESS_USED
    if status.exchange_access == "Served" and not served.can_serve(new):
        yield _ACCESS, served.NEEDS_MOUNT
    has_ranked = status.result is not None and old.delivers_best and new.delivers_best
    if has_ranked and not _has_same_ranking(old, new):
        yield "spec.result", _RANKING_CHANGED


def find_forbidden_changes(old: TrainingSpec, new: TrainingSpec) -> Iterator[tuple[str, str]]:
    """(field, message) for each other change that `transition_rules` rejects."""
    for name in IMMUTABLE_FIELDS:
        field = operator.attrgetter(name)
        if not is_equal(field(old), field(new)):
            yield _api_path(name), IMMUTABLE
    if any(getattr(old.network, name) != getattr(new.network, name) for name in _FIXED_NETWORK):
        yield "spec.network", IMMUTABLE
    if old.only_evaluates != new.only_evaluates:
        yield "spec.rounds", _ROUNDS_ACROSS_ZERO
    if new.budget is not None and old.rounds != new.rounds:
        yield "spec.rounds", _ROUNDS_WITH_BUDGET
    if new.recipe is not None and "Alone" in new.baselines and old.rounds != new.rounds:
        yield "spec.rounds", _ROUNDS_WITH_ALONE
    if set(new.listed_baselines) - set(old.listed_baselines):
        yield "spec.evaluation.baselines", _BASELINE_ADDED
    if old.delivers_best != new.delivers_best:
        yield "spec.result", IMMUTABLE
    if old.by_name.keys() != new.by_name.keys():
        if new.strategy.info.control_variates:
            yield "spec.participants", _PARTICIPANTS_WITH_SCAFFOLD
        if new.key_holders:
            yield "spec.participants", _PARTICIPANTS_WITH_SEALING
    if new.suspend:
        return
    if old.trainer != new.trainer:
        yield "spec.trainer", _NEEDS_SUSPEND
    if old.scheduling != new.scheduling:
        yield "spec.scheduling", _NEEDS_SUSPEND
    for index, participant in enumerate(new.participants):
        if old.by_name.get(participant.name, participant) != participant:
            yield f"spec.participants[{index}]", f"{participant.name} {_NEEDS_SUSPEND}"
