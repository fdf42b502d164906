"""Finds published rounds in which something is probably wrong."""

from collections import defaultdict
from collections.abc import Iterator, Sequence

from fedoperator.api.round import FederatedRound
from fedoperator.api.round_status import AggregationStats, RoundStatus
from fedoperator.common.formatting import join_first
from fedtrain.contract import (
    MOST_EPOCHS,
    NO_IMAGES,
    READING_VERSIONS,
    RECORDS_REPEATED,
    REFERENCE_DIFFERS,
)

_MAX_NAMES = 5  # maximum number of participants that a warning names

_TRAINING_HINT = "train the same module, or modify the same arrays, that you passed to rounds(...)"

_WRONG_REFERENCE = (
    "the trainer's reference model is not the initial model, so the loss is relative to a model "
    "without the earlier training; unless you intend that, run `fedtrain export --merge` on that "
    "training, and use the result as spec.model.base instead of spec.model.from"
)

_OLDER_TRAINER = "OlderTrainer"

_TIGHT = 0.5
"""Share of normBound from which the norm of a sealed mean suggests clipped updates. The mean of n
clipped updates has the norm normBound if they are parallel, and 1/√n of it if orthogonal."""

_COARSE = 0.01
"""Share of a sealed mean's norm from which its rounding error is worth a warning."""

_NORM_BOUND_REASONS = frozenset({"NormBoundTight", "NormBoundWide"})
"""Reasons of the warnings that tend to hold for many rounds, as normBound cannot be edited."""


def find_newest(rounds: Sequence[FederatedRound]) -> FederatedRound | None:
    """The newest published round, whose warnings are shown with the training."""
    return next((r for r in reversed(rounds) if r.status.phase == "Published"), None)


def detect(status: RoundStatus) -> Iterator[tuple[str, str]]:
    """(reason, message) of each anomaly in a published round."""
    accepted = [p for p in status.participants if p.state == "Accepted"]
    if any(p.reason == REFERENCE_DIFFERS for p in accepted):
        yield REFERENCE_DIFFERS, _WRONG_REFERENCE
    if without_images := [p.name for p in accepted if p.reason == NO_IMAGES]:
        text = f"{_format_names(without_images)} trained without any image"
        yield NO_IMAGES, f"{text}; if they are in a column, name it in recipe.data.columns.images"
    if repeating := _list_repeating(status):
        text = f"{_format_names(repeating)} will train for more than {MOST_EPOCHS} epochs in all"
        remedy = "use recipe.epochs in place of recipe.duration"
        yield RECORDS_REPEATED, f"{text}, so the model may recite their records; {remedy}"
    if status.measured is not None and status.measured.older_trainers:
        yield _OLDER_TRAINER, _describe_older_trainers(status.measured)
    norms = status.measured.norms if status.measured is not None else None
    if accepted and norms is not None and norms.most == 0:
        yield "NothingTrained", f"no participant has changed the model; {_TRAINING_HINT}"
        return
    if accepted and status.measured is not None:
        yield from _check_sealed_mean(status.measured)
    by_digest = defaultdict(list)
    for participant in accepted:
        if participant.digest is not None:
            by_digest[participant.digest].append(participant.name)
    for names in by_digest.values():
        if len(names) > 1:
            hint = "if they save a model by a relative name, they share that file: use rnd.scratch"
            text = f"{_format_names(names)} submitted the same update"
            yield "SameUpdates", f'{text}; {hint} / "best.pt"'


def detect_new(status: RoundStatus, previous: RoundStatus) -> Iterator[tuple[str, str]]:
    """The same without the lasting warnings that the previous round has already given."""
    repeated = set(_NORM_BOUND_REASONS.intersection(dict(detect(previous))))
    if _get_older_trainers(status) <= _get_older_trainers(previous):
        repeated.add(_OLDER_TRAINER)
    if set(_list_repeating(status)) <= set(_list_repeating(previous)):
        repeated.add(RECORDS_REPEATED)
    return ((reason, message) for reason, message in detect(status) if reason not in repeated)


def _list_repeating(status: RoundStatus) -> list[str]:
    accepted = (p for p in status.participants if p.state == "Accepted")
    return [p.name for p in accepted if p.reason == RECORDS_REPEATED]


def _get_older_trainers(status: RoundStatus) -> set[str]:
    return set() if status.measured is None else set(status.measured.older_trainers or ())


def _describe_older_trainers(measured: AggregationStats) -> str:
    version = READING_VERSIONS.get(measured.lowest_reading or 0, "that of the initial model")
    return (
        f"{_format_names(measured.older_trainers or ())} trained with an older fedtrain. In this "
        f"training, a version before {version} may use other tokens or base weights; upgrade the "
        "trainer's image or the site's package"
    )


def describe_not_finite(number: int, status: RoundStatus) -> str:
    """The warning for a round with scores that are NaN or infinite; otherwise ""."""
    spoiled = [f"{name} at {e.name}" for e in status.evaluation for name in e.not_finite or ()]
    if not spoiled:
        return ""
    return (
        f"round {number}: the totals leave out scores that are NaN or infinite "
        f"({join_first(spoiled, _MAX_NAMES)}), and in a ranking by such a metric, the round "
        "loses to one without them; check the learning rate and the test records"
    )


def _check_sealed_mean(measured: AggregationStats) -> Iterator[tuple[str, str]]:
    norm, bound, error = measured.mean_norm, measured.norm_bound, measured.rounding_error
    if norm is None or bound is None:
        return
    field = f"strategy.normBound ({bound:g})"
    if norm == 0:
        causes = f"either {field} is so wide that all values were rounded to zero, or no "
        causes += f"participant has changed the model; use a smaller bound, or {_TRAINING_HINT}"
        yield "NothingTrained", f"the mean of the masked updates is zero: {causes}"
    elif norm >= _TIGHT * bound:
        text = f"the mean update has norm {norm:.3g}, so {field} probably clipped the updates"
        yield "NormBoundTight", f"{text}; unless you want that, train with a larger bound"
    elif error is not None and error > _COARSE * norm:
        text = f"{field} is so wide that rounding adds an error of about {error:.2g} to the mean "
        yield "NormBoundWide", f"{text}update of norm {norm:.3g}; train with a smaller bound"


def _format_names(names: Sequence[str]) -> str:
    if len(names) == 1:
        return names[0]
    if len(names) > _MAX_NAMES:
        return f"{', '.join(names[:_MAX_NAMES])} and {len(names) - _MAX_NAMES} more"
    return f"{', '.join(names[:-1])} and {names[-1]}"
