"""Groups the test records of one person or one text, which a verdict must count only once."""

from collections import Counter
from collections.abc import Sequence
from typing import Any

from torch.utils.data import Subset

from fedtrain.contract import GROUP_SIZE
from fedtrain.recipes.data.people import UNKNOWN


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


def measure_groups(groups: Sequence[int]) -> dict[str, float]:
    """The metric by which an unpaired interval divides the records (Kish's design effect)."""
    size = sum(count**2 for count in Counter(groups).values()) / len(groups)
    return {GROUP_SIZE: size} if size > 1 else {}


def _list_people(records: Any) -> Any:
    if isinstance(records, Subset):
        return _list_people(records.dataset)[list(records.indices)]
    return records.list_patients()
