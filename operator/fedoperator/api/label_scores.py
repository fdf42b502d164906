"""The part of a training's status with the scores of each label."""

from typing import Annotated, Self

from pydantic import Field

from fedoperator.api.base import StatusModel
from fedtrain.contract import LABEL_LENGTH_LIMIT, LABEL_ROWS_LIMIT, LabelTable


class LabelScore(StatusModel):
    """How well the model finds one label in the test records of all evaluators."""

    label: Annotated[str, Field(max_length=LABEL_LENGTH_LIMIT)]
    """Name of the label, or of the kind of entity."""

    precision: float
    """Share of the label's predictions that are right, or 0 without any."""

    recall: float
    """Share of the records with the label in which it is found (sensitivity), or 0 without any."""

    f1: float
    """Harmonic mean of precision and recall."""

    support: int
    """Number of test records, or entities, that have the label."""


class LabelScores(StatusModel):
    """The scores of each label. Of more than about a hundred, it has those with the lowest F1."""

    labels: Annotated[list[LabelScore], Field(max_length=LABEL_ROWS_LIMIT)] = []
    """The labels in the order of their names."""

    total: int = 0
    """Number of all labels, including those that `labels` has no room for."""

    untested: int = 0
    """Number of labels that no evaluator has a test record of."""

    entities: bool = False
    """Whether the labels are kinds of entities."""

    @classmethod
    def unpack(cls, packed: str | None) -> Self | None:
        if (table := LabelTable.unpack(packed)) is None:
            return None
        return cls(
            labels=[LabelScore(**row._asdict()) for row in table.list_rows()],
            total=table.total,
            untested=table.untested,
            entities=table.counts.kind == "entities",
        )
