"""Reads the trainings that have ended at a site, and the models that they have left."""

import shlex
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path

from fedoperator.common import escape
from fedoperator.common.errors import UsageError
from fedoperator.owner.page.values import Outcome
from fedoperator.owner.summary import suggest_use
from fedoperator.sites.records.results import adapted, final_models, lines
from fedoperator.sites.records.results.history import Entry, Measurements
from fedoperator.sites.records.storage import CLAIM
from fedoperator.verdicts.fine_tuned import OwnScores
from fedtrain.cards import card_code

END_PHASES = ("Succeeded", "Failed")

_COPY = "copy"
_LAST_TESTED = "These figures are for the last model that your site tested."


def collect(root: Path, history: Mapping[str, Entry], namespace: str | None) -> list[Outcome]:
    """The outcomes in an agent's folder, or in a copy of the claim in `namespace`."""
    found = [_read_result(root, path, namespace) for path in final_models.list_results(root)]
    shortfalls = {uid: lines.describe_shortfall(entry.reason) for uid, entry in history.items()}
    found = [replace(one, shortfall=shortfalls.get(one.uid, "")) for one in found]
    found.extend(_list_missing(history, {outcome.uid for outcome in found}))
    return [_add_totals(one, history.get(one.uid)) for one in found]


def _add_totals(outcome: Outcome, entry: Entry | None) -> Outcome:
    """Only the history has the numbers of records, because a model's folder may be passed on."""
    if entry is None:
        return outcome
    totals = {}
    for participant, own in entry.participants.items():
        if total := own.sampled_from.get(_choose_digest(entry, own)):
            totals[escape.line(participant)] = total
    return replace(outcome, sampled_from=totals)


def _choose_digest(entry: Entry, own: Measurements) -> str:
    """The final model's, even if the owner has moved it, or else the last tested model's."""
    return entry.stored or next(reversed(own.evaluated), "")


def _read_result(root: Path, path: Path, namespace: str | None) -> Outcome:
    def locate(folder: Path) -> str:
        inside = f"{folder.relative_to(root)} on the volume claim {CLAIM}"
        return escape.line(str(folder) if namespace is None else inside)

    folder = path if namespace is None else _COPY / path.relative_to(root)
    try:
        result = final_models.read_result(path)
        code = card_code.choose_code(path, opened_at=folder)
    except UsageError, OSError:
        problem = f"The description of the model in {locate(path)} cannot be read."
        return Outcome(name=escape.line(path.name), uid=path.name[-8:], scores={}, problem=problem)
    goal = result.criterion
    table = f"fedtrain predict {shlex.quote(str(folder))} table.xlsx --out predictions.xlsx"
    return Outcome(
        name=escape.line(result.origin.name),
        uid=escape.line(result.uid),
        round=result.last_round or result.round,
        subject=lines.describe_choice(result.round, result.last_round),
        caveats=[escape.line(text) for text in result.list_caveats()],
        scores={name: _convert(own) for name, own in result.figures.items()},
        criterion=replace(goal, metric=escape.line(goal.metric)) if goal else None,
        folder=locate(path),
        fetch="" if namespace is None else f"fedtrain site log -n {namespace} --copy {_COPY}",
        command=escape.line(suggest_use(folder, result)),
        table_command="" if result.recipe is None else escape.line(table),
        code=code or "",
        adapted=[locate(one) for one in adapted.list_folders(path)],
    )


def _convert(own: final_models.Figures) -> OwnScores:
    initial, alone, together, tuned = (
        {escape.line(name): value for name, value in metrics.items()}
        for metrics in (own.initial, own.alone, own.together, own.adapted)
    )
    return replace(own.to_scores(), initial=initial, alone=alone, together=together, adapted=tuned)


def _list_missing(history: Mapping[str, Entry], stored: set[str]) -> Iterator[Outcome]:
    for uid, entry in history.items():
        if entry.phase in END_PHASES and entry.participants and uid not in stored:
            scores = {}
            for participant, own in entry.participants.items():
                digest = _choose_digest(entry, own)
                if digest in own.evaluated:
                    scores[escape.line(participant)] = OwnScores(together=own.evaluated[digest])
            yield Outcome(
                name=escape.line(entry.name),
                uid=uid,
                has_failed=entry.phase == "Failed",
                round=entry.round,
                subject="" if entry.stored else _LAST_TESTED,
                scores=scores,
            )
