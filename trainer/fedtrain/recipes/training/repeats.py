"""Groups the test records of one person or one text, which a verdict must count only once."""

from collections import defaultdict
from collections.abc import Sequence
from typing import Any

from torch.utils.data import Subset

from fedtrain.contract import FIELD_F1, GROUP_SIZE
from fedtrain.recipes.data.people import UNKNOWN
from fedtrain.recipes.training.leads import Outcomes


def group_records(records: Any) -> list[int]:
    """A number for each record's group, which is its person, unless others have its text too."""
    texts = []
    for record in map(records.__getitem__, range(len(records))):
        images = (image.digest for image in record.get("images", ()))
        texts.append(hash((*record["input_ids"], *images)))
    owners: dict[int, int] = {}
    for text, person in zip(texts, _list_people(records).tolist(), strict=True):
        if owners.setdefault(text, person) != person:
            owners[text] = UNKNOWN
    return [text if owners[text] == UNKNOWN else owners[text] for text in texts]


def measure_groups(groups: Sequence[int], outcomes: Outcomes) -> dict[str, float]:
    """The metric by which an unpaired interval divides the records (Kish's design effect).

    If an F1 score decides, a record weighs as much as it has entities or values.
    """
    weights: Sequence[float] = [1] * len(groups)
    is_f1 = outcomes.score == FIELD_F1 or not outcomes.right
    if is_f1 and any(part.weight for part in outcomes.parts):
        weights = [part.weight for part in outcomes.parts]
    by_group = defaultdict[int, float](int)
    for group, weight in zip(groups, weights, strict=True):
        by_group[group] += weight
    size = len(groups) * sum(one**2 for one in by_group.values()) / sum(weights) ** 2
    return {GROUP_SIZE: size} if size > 1 else {}


def _list_people(records: Any) -> Any:
    if isinstance(records, Subset):
        return _list_people(records.dataset)[list(records.indices)]
    return records.list_patients()
