"""Records a site's own figures as its tasks finish, and lays them out for the model card.

They are read before the consent's filter for metrics applies, because they never leave the site.
"""

import json
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from fedoperator.api.baseline_status import COLUMNS
from fedoperator.api.consent import SiteSettings
from fedoperator.resources.site_protocol import Offer
from fedoperator.runtime import model_card
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent import nofollow, storage
from fedoperator.sites.agent.outgoing_files import RECEIPT_LIMIT
from fedoperator.sites.agent.results.history import Entry, Measurements
from fedoperator.sites.agent.transport import base_models
from fedoperator.sites.results import Figures
from fedtrain import contract
from fedtrain.contract import ParticipantTask, RecordCounts, Role

_KEPT_EVALUATIONS = 4
"""Evaluations overlap later rounds, so the final model's need not be the last to finish."""

_PRIVATE_FILE, _PRIVATE_LIMIT = "evaluations.jsonl", 2**24
"""The file on a participant's scratch with the evaluations under a privacy budget."""


def add_task(entry: Entry, folder: RunDir, offer: Offer, given: SiteSettings) -> Entry:
    """The training's entry after the offer's task has succeeded."""
    task = offer.task
    measured = entry.participants.get(task.participant, Measurements())
    if task.role in (Role.EVALUATE, Role.ALONE):
        measured = _add_metrics(measured, folder, offer, given)
    entry = entry.replace(participants={**entry.participants, task.participant: measured})
    if task.role in (Role.TRAIN, Role.EVALUATE):
        entry = entry.replace(privacy=model_card.describe_budget(task.budget))
    if offer.base is not None:
        entry = entry.replace(base=base_models.subpath(offer.base.digest))
    if given.base_folder is not None:
        entry = entry.replace(base=str(Path(given.base_folder).absolute()))
    # A coordinator that was restored from a backup may end a second time, with another model.
    return entry if entry.phase else entry.replace(stored=None)


def _add_metrics(
    measured: Measurements, folder: RunDir, offer: Offer, given: SiteSettings
) -> Measurements:
    task = offer.task
    assert task.model is not None
    training = contract.training_folder(task.training, task.uid)
    private = f"{training}/{task.participant}/{_PRIVATE_FILE}"
    receipt = storage.output_folder(folder, offer) / contract.RECEIPT_FILE
    if task.budget is not None and given.scratch is not None:  # the agent cannot mount that claim
        return measured.replace(unread=f"{private} on the claim {given.scratch.claim_name}")
    try:
        if task.budget is None:
            metrics = _parse(nofollow.read_text(folder.exchange, receipt, RECEIPT_LIMIT), task)
        else:
            scratch = folder.scratch(task.participant)
            text = nofollow.read_text(scratch, scratch / private, _PRIVATE_LIMIT)
            metrics = next(
                one for line in text.splitlines()[::-1] if (one := _parse(line, task)) is not None
            )
    except (OSError, StopIteration, ValueError):
        metrics = None
    if metrics is None:
        where = receipt if task.budget is None else folder.scratch(task.participant) / private
        return measured.replace(unread=str(where))
    if task.role is Role.ALONE:
        return measured.replace(alone=metrics)
    digest = contract.split_digest(task.model.digest)[0]
    others = [item for item in measured.evaluated.items() if item[0] != digest]
    evaluated = dict([*others, (digest, metrics)][-_KEPT_EVALUATIONS:])
    initial = metrics if task.round == 0 else measured.initial
    return measured.replace(initial=initial, evaluated=evaluated)


def _parse(text: str, task: ParticipantTask) -> dict[str, float] | None:
    """The finite metrics in a receipt or a line, or None unless the task has written it."""
    try:
        document = json.loads(text)
        if (document["round"], document["attempt"]) != (task.round, task.attempt):
            return None
        if "error" in document:
            return {}
        found = [(name, value) for name, value in document["metrics"].items() if _is_finite(value)]
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
        return None
    return {
        name[:100].encode(errors="replace").decode(): float(value)
        for name, value in found[: contract.METRICS_LIMIT]
    }


def _is_finite(value: Any) -> bool:
    return isinstance(value, int | float) and abs(value) <= sys.float_info.max


def select(entry: Entry, digest: str) -> dict[str, Figures]:
    """Each participant's figures, with `together` only if it measured the model with `digest`."""
    return {
        name: Figures(initial=one.initial, alone=one.alone, together=one.evaluated.get(digest, {}))
        for name, one in sorted(entry.participants.items())
    }


def render_section(entry: Entry, figures: Mapping[str, Figures]) -> str:
    """The model card's section with the site's own figures."""
    rows = [
        model_card.format_row((metric, name, *(_format(getattr(own, c), metric) for c in COLUMNS)))
        for name, own in figures.items()
        for metric in sorted({metric for column in COLUMNS for metric in getattr(own, column)})
    ]
    lines = ["", "## At this site", ""]
    if rows:
        lines += [
            "The site measured these figures on its own data: for the initial model, for a model "
            "trained on that data alone, and for this model. A dash means that it has no such "
            "measurement. No privacy budget protects them, so pass this model on with "
            "`fedtrain export`, which leaves them out.",
            "",
            model_card.format_row(("metric", "participant", *COLUMNS)),
            "|---|---|---|---|---|",
            *rows,
            "",
        ]
    notes = [
        f"The participant {name} {describe_counts(role, counts)}."
        for name, own in sorted(entry.records.items())
        for role, counts in sorted(own.items(), reverse=True)
    ]
    notes += _explain_gaps(entry, figures)
    return "\n".join([*lines, *(f"{note}\n" for note in notes)])


def describe_counts(role: str, counts: RecordCounts) -> str:
    """What a task did with its records, as the end of a sentence about its participant."""
    text = (
        f"used {counts.used} records of {counts.people} people to {role}, and skipped "
        f"{counts.skipped} unusable ones"
    )
    if counts.failed:
        text += f"; {counts.failed} passes over a record failed and counted as zero"
    return text


def _format(metrics: Mapping[str, float], name: str) -> str:
    return f"{metrics[name]:.4g}" if name in metrics else "-"


def _explain_gaps(entry: Entry, figures: Mapping[str, Figures]) -> Iterator[str]:
    for name, own in figures.items():
        if (unread := entry.participants[name].unread) is not None:
            yield f"The agent could not read the figures of {name} in {model_card.quote(unread)}."
        elif not own.together:
            yield f"The participant {name} has not measured this model."
