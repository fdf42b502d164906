"""The final models that a site keeps, in `results/` of the agent's folder.

`results/<training>-<uid8>/` is an export with a model card. It also holds `result.yaml`, and in
`received/` the global model as it arrived, from which other exports can be made. A result appears
with a single rename, and only the data owner deletes it.
"""

import os
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

import yaml
from pydantic import Field

from fedoperator.api.base import StatusModel
from fedoperator.common.errors import UsageError
from fedoperator.common.files import open_regular
from fedoperator.rounds.model.recipe_settings import RecipeSettings
from fedoperator.sites.records.results import lines
from fedoperator.verdicts import gain, regression
from fedoperator.verdicts.constant_answer import ConstantAnswer
from fedoperator.verdicts.fine_tuned import OwnScores
from fedoperator.verdicts.main_metric import Criterion
from fedtrain.contract import TrainingFacts

FOLDER = "results"
RECEIVED = "received"
EVENT = "model received"
"""The audit log's event for a stored result."""
RESULT_FILE = "result.yaml"
"""No file of a model can have this ending, so the coordinator cannot supply this one."""


class Origin(StatusModel):
    """What a site stores about a model's training, for its card; see `TrainingFacts`."""

    name: str
    privacy: str | None = None
    metrics: dict[str, float] = Field(default_factory=dict)
    bases: dict[str, str] = Field(default_factory=dict)
    hub: str | None = None
    commit: str | None = None
    system_prompt: str | None = None
    settings: list[str] | None = None
    missing_evaluators: int | None = None
    missing_updates: int | None = None
    missing_at_end: int | None = None

    def describe_gaps(self) -> str:
        return lines.describe_gaps(
            self.missing_evaluators, self.missing_updates, self.missing_at_end
        )

    def to_facts(self) -> TrainingFacts:
        facts = self.model_dump(exclude={"missing_evaluators", "missing_updates", "missing_at_end"})
        gaps = self.describe_gaps()
        return TrainingFacts(**facts, verdict=[["Caveat", gaps]] if gaps else [])


class Figures(StatusModel):
    """The metrics of four models on one participant's data, as the site measured them, and by
    model the number of test `records`, if the stored result has it. The `incomparable` models
    have none here, because the data may have changed between their test and that of `together`.
    `constant` and `is_recipe` are as in `Measured`; the second is not stored."""

    initial: dict[str, float] = Field(default_factory=dict)
    alone: dict[str, float] = Field(default_factory=dict)
    together: dict[str, float] = Field(default_factory=dict)
    adapted: dict[str, float] = Field(default_factory=dict)
    records: dict[str, int] = Field(default_factory=dict)
    incomparable: list[str] = Field(default_factory=list)
    constant: ConstantAnswer | None = None
    is_recipe: bool = Field(default=False, exclude=True)

    def to_scores(self) -> OwnScores:
        scores = self.model_dump(exclude={"incomparable", "constant"})
        return OwnScores(**scores, constant=self.constant, is_recipe=self.is_recipe)

    def judge(self, own: Criterion | None) -> gain.Gain | None:
        return gain.judge(self.to_scores(), own)

    def find_fall(self, own: Criterion | None) -> gain.Gain | None:
        """How the final model is behind the initial one, if it is."""
        measured = replace(self.to_scores(), alone={})
        return regression.compare_with_initial(measured, own)


def list_score_caveats(figures: Mapping[str, Figures], goal: Criterion | None) -> list[str]:
    """Sentences on participants that cannot compare their scores, or favor the initial model."""
    found = []
    for name, own in figures.items():
        if own.incomparable:
            found.append(lines.describe_incomparable(name, own.incomparable))
        if fall := own.find_fall(goal):
            found.append(lines.describe_fall(name, fall))
    return found


class StoredResult(StatusModel):
    """The content of `result.yaml`.

    Attributes:
        last_round: The training's last round, if the model is that of an earlier `round`.
        base: The site's copy of the base model, as an absolute path or relative to the agent's
            folder, or None if it has no such folder.
        figures: The site's own figures, by participant.
        metric, less_is_better: The training's own metric and its direction, if it has one.
        recipe: How the site's tasks read their records, if a recipe ran them.
    """

    uid: str
    round: int
    last_round: int | None = None
    digest: str
    origin: Origin
    base: str | None = None
    figures: dict[str, Figures] = Field(default_factory=dict)
    metric: str | None = None
    less_is_better: bool | None = None
    recipe: RecipeSettings | None = None

    @property
    def criterion(self) -> Criterion | None:
        return Criterion(self.metric, bool(self.less_is_better)) if self.metric else None

    def list_caveats(self) -> list[str]:
        """Sentences on what is wrong with the model, as far as the site may know."""
        gaps, own = self.origin.describe_gaps(), list_score_caveats(self.figures, self.criterion)
        return [gaps, *own] if gaps else own


def list_results(root: Path) -> list[Path]:
    """The folders of the complete results in the agent's folder `root`."""
    return sorted(path.parent for path in (root / FOLDER).glob(f"[!.]*/{RESULT_FILE}"))


def read_result(folder: Path) -> StoredResult:
    """Read a result's description. Raises UsageError."""
    try:
        with open_regular(folder / RESULT_FILE) as file:
            result = StoredResult.model_validate(yaml.safe_load(file))
    except (OSError, ValueError, yaml.YAMLError) as error:
        why = getattr(error, "strerror", None) or "it is damaged"
        remedy = f"use the model in {folder / RECEIVED} instead"
        raise UsageError(f"cannot read {folder / RESULT_FILE}: {why}; {remedy}") from error
    is_recipe = result.recipe is not None
    figures = {name: own.replace(is_recipe=is_recipe) for name, own in result.figures.items()}
    return result.replace(figures=figures)


def find_result(given: Path) -> Path | None:
    """`given` if it is a result, the only result if it is an agent's folder, and otherwise None.
    Raises UsageError if an agent's folder has no result, or several."""
    if os.path.isfile(given / RESULT_FILE) and not os.path.exists(given / "manifest.json"):
        return given
    is_site = any(os.path.isdir(given / name) for name in ("sent", "consents"))
    if not is_site or os.path.exists(given / "status.yaml"):
        return None
    found = list_results(given)
    if not found:
        when = "the agent stores it when a training in which the site took part has succeeded"
        raise UsageError(f"{given} has no final model yet; {when}")
    if len(found) > 1:
        raise UsageError(f"{given} has several results; pass one of {', '.join(map(str, found))}")
    return found[0]


def find_base(folder: Path, result: StoredResult) -> Path | None:
    """The site's copy of the base model of the result in `folder`, if it is still there."""
    if result.base is None:
        return None
    path = folder.resolve().parent.parent / result.base
    return path if os.path.isdir(path) else None
