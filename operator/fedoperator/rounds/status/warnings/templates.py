"""Warns of a template that shows a model its answer, so that it scores well by only copying."""

from collections.abc import Iterator

from fedoperator.api.training import TrainingSpec
from fedoperator.common.formatting import join_first
from fedtrain.contract import find_revealed_answer


def find_warnings(spec: TrainingSpec) -> Iterator[str]:
    recipe = spec.recipe
    if recipe is None:
        return
    answer_role = "completion" if recipe.info.generates else "label"
    revealed: dict[str, str] = {}
    for participant in spec.participants:
        if not (templates := recipe.find_templates(participant.recipe)):
            continue
        columns = dict(recipe.find_columns(participant.recipe).list_pairs())
        if placeholder := find_revealed_answer(templates, columns, answer_role):
            revealed[participant.name] = f"{{{placeholder}}}"
    if not revealed:
        return
    placeholders = join_first(sorted(set(revealed.values())), 3)
    yield (
        f"{join_first(list(revealed), 3)}: a template gives the model its {answer_role}, so it "
        f"only learns to copy; remove {placeholders} from the model's input"
    )
