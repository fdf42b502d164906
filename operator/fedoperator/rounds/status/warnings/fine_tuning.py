"""Warns of a personalization.fineTune whose models would be lost, or may recite their records."""

from collections.abc import Iterator

from fedoperator.api.training import TrainingSpec
from fedoperator.common.formatting import join_first
from fedtrain.contract import MOST_EPOCHS


def warn_of_lost_models(spec: TrainingSpec) -> Iterator[str]:
    """A script may save its model elsewhere. A recipe cannot, so `mistakes` refuses it."""
    names = [one.name for one in spec.participants if not one.has_scratch]
    if spec.fine_tune is None or spec.recipe is not None or not names:
        return
    yield (
        f"{join_first(names, 10)}: on a cluster, the model of personalization.fineTune is deleted "
        "with its pod unless the participant has a scratch claim; set scratch: {claimName: NAME}"
    )


def warn_of_many_epochs(spec: TrainingSpec) -> Iterator[str]:
    """The trainer warns if the rounds alone are too long, but none of its tasks has both lengths.
    Steps and durations count as no epochs here, because the number of records is unknown."""
    if spec.fine_tune is None or spec.recipe is None or not spec.recipe.info.generates:
        return
    shared = 0.0
    if spec.budget is None:
        shared = spec.rounds * spec.invited_share * spec.script_parameters.get("epochs", 0)
    total = round(shared + spec.fine_tune_parameters.get("epochs", 0), 1)
    if not shared <= MOST_EPOCHS < total:
        return
    yield (
        f"with personalization.fineTune, a model trains for {total:,g} epochs in all, and with "
        f"more than {MOST_EPOCHS} it may recite its records; use fewer epochs"
    )
