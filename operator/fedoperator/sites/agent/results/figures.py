"""Records a site's own figures as its tasks finish, and lays them out for the model card.

They are read before the consent's filter for metrics applies, because they never leave the site.
"""

import json
import shlex
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from fedoperator.api.baseline_status import COLUMNS
from fedoperator.api.consent_settings import SiteSettings
from fedoperator.api.recipe_command import RecipeCommand, is_recipe
from fedoperator.protocol.offers import Offer
from fedoperator.rounds.model.recipe_settings import RecipeSettings
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.outgoing_files import RECEIPT_LIMIT
from fedoperator.sites.agent.results import label_tallies
from fedoperator.sites.records import base_cache, nofollow, storage
from fedoperator.sites.records.results.final_models import Figures, list_score_caveats
from fedoperator.sites.records.results.history import Entry, FineTuning, Measurements
from fedoperator.sites.records.results.lines import describe_shortfall
from fedoperator.verdicts import comparison, constant_answer, gain_text, model_choice
from fedoperator.verdicts.main_metric import Criterion
from fedoperator.verdicts.measured import Measured, count_records
from fedtrain import contract
from fedtrain.cards import model_card
from fedtrain.contract import DATA_LOG, ParticipantTask, RecordCounts, Role, describe_budget

_KEPT_EVALUATIONS = 10_001
"""All models of the longest training, because any of them can turn out to be the best."""

_KEPT_NOTES = 16
"""A note is needed only until its task's receipt is sent."""

_PRIVATE_LIMIT = 2**24
"""Size in bytes of the largest file of metrics that the agent reads on a participant's scratch."""


def add_task(
    entry: Entry, folder: RunDir, offer: Offer, given: SiteSettings, test_data: str = ""
) -> Entry:
    """The training's entry after the offer's task has succeeded."""
    task = offer.task
    measured = entry.participants.get(task.participant, Measurements())
    if task.role in contract.LOCAL_RESULT_FILES:
        note = entry.notes.get(offer.id, "")
        measured = _add_metrics(measured, folder, offer, given, note, test_data)
    entry = entry.replace(participants={**entry.participants, task.participant: measured})
    if task.role in (Role.TRAIN, Role.EVALUATE):
        entry = entry.replace(privacy=describe_budget(task.budget))
        if command := RecipeCommand.parse(offer.trainer):
            arguments = command.with_answers(given).arguments
            settings = RecipeSettings.select(
                command.name, arguments, task.parameters, has_budget=task.budget is not None
            )
            entry = entry.replace(recipe=settings)
    if offer.base is not None:
        entry = entry.replace(base=base_cache.subpath(offer.base.digest))
    if given.base_folder is not None:
        entry = entry.replace(base=str(Path(given.base_folder).absolute()))
    # A coordinator that was restored from a backup may end a second time, with another model.
    return entry if entry.phase else entry.replace(stored=None)


def add_note(entry: Entry, offer_id: str, line: str) -> Entry:
    """The entry with a task's line of metrics, from which `add_task` takes its figures."""
    return entry.replace(notes=dict([*entry.notes.items(), (offer_id, line)][-_KEPT_NOTES:]))


def _add_metrics(
    measured: Measurements,
    folder: RunDir,
    offer: Offer,
    given: SiteSettings,
    note: str,
    test_data: str,
) -> Measurements:
    task = offer.task
    assert task.model is not None
    home = f"{contract.training_folder(task.training, task.uid)}/{task.participant}"
    private = f"{home}/{contract.LOCAL_RESULT_FILES[task.role]}"
    claim = None if given.scratch is None else given.scratch.claim_name
    if task.budget is None:
        receipt = storage.output_folder(folder, offer) / contract.RECEIPT_FILE
        texts, where = [_read(folder.exchange, receipt, RECEIPT_LIMIT)], str(receipt)
    elif claim is not None:  # the agent cannot mount it
        texts, where = [note], f"{private} on the claim {claim}"
    else:
        scratch = folder.scratch(task.participant)
        texts = _read(scratch, scratch / private, _PRIVATE_LIMIT).splitlines()[::-1]
        where = str(scratch / private)
    found = next(filter(None, (_parse(text, task) for text in texts)), None)
    if found is None:
        return measured.replace(unread=where)
    count = count_records(found.samples, task.unit, is_recipe=is_recipe(offer.trainer))
    if task.role is Role.ALONE:
        measured = _add_test_data(measured, "alone", test_data)
        return _add_count(measured.replace(alone=found.metrics), "alone", count)
    digest, metrics = contract.split_digest(task.model.digest)[0], found.metrics
    if task.role is Role.PERSONALIZE:
        if found.has_failed:
            return measured
        model = f"{home}/{contract.PERSONAL_FOLDER}/{task.round}-{task.attempt}"
        tuned = FineTuning(digest=digest, metrics=metrics, folder=model, claim=claim)
        count = measured.records.get(digest, count)
        measured = _add_test_data(measured, "adapted", test_data)
        if measured.evaluated.get(digest):
            test_data = measured.test_data.get(digest, "")
        measured, metrics = (
            measured.replace(adapted=tuned),
            measured.evaluated.get(digest) or found.before,
        )
    others = [item for item in measured.evaluated.items() if item[0] != digest]
    evaluated = dict([*others, (digest, metrics)][-_KEPT_EVALUATIONS:])
    if task.role is Role.EVALUATE and contract.Memorization.from_metrics(metrics):
        totals = {key: n for key, n in measured.sampled_from.items() if key != digest}
        if claim is None and (total := _read_total(folder, task, home)):
            totals[digest] = total
        measured = measured.replace(sampled_from=totals)
    if task.role is Role.EVALUATE:
        constants = {key: one for key, one in measured.constants.items() if key != digest}
        tallies = _read_tallies(folder, offer, home)
        if constant_answer.is_complete(tallies, metrics, count):
            repeats = Measured(together=metrics).group_size
            constants[digest] = constant_answer.compare(tallies, repeats)
        measured = measured.replace(constants=constants)
    if task.round == 0:
        measured = _add_count(measured.replace(initial=metrics), "initial", count)
        measured = _add_test_data(measured, "initial", test_data)
    measured = _add_test_data(measured, digest, test_data)
    return _add_count(measured.replace(evaluated=evaluated), digest, count)


def _read_tallies(folder: RunDir, offer: Offer, home: str) -> constant_answer.Tallies:
    """An evaluation's counts by label. There are none if a budget keeps them on a claim."""
    if offer.task.budget is None:
        file = storage.output_folder(folder, offer) / contract.COUNTS_FILE
        return label_tallies.parse_counts(_read(folder.exchange, file, contract.COUNTS_SIZE_LIMIT))
    scratch = folder.scratch(offer.task.participant)
    text = _read(scratch, scratch / home / contract.LOCAL_LABELS_FILE, _PRIVATE_LIMIT)
    return label_tallies.parse_lines(reversed(text.splitlines()), offer.task)


def _read_total(folder: RunDir, task: ParticipantTask, home: str) -> int | None:
    """The number of training records that the task's check of memorization has noted, if any."""
    scratch, name = folder.scratch(task.participant), contract.SAMPLE_FILE.format(task.round)
    text = _read(scratch, scratch / home / contract.ANSWERS_FOLDER / name, _PRIVATE_LIMIT)
    try:
        return contract.SampleSource.from_json(text).records
    except ValueError:  # Without the note, the owner reads no total.
        return None


def describe_new_check(before: Entry, after: Entry, task: ParticipantTask, out: Path) -> list[str]:
    """Lines for the owner's terminal, if `add_task` has added a result on memorization."""
    if task.role is not Role.EVALUATE or task.model is None:
        return []
    digest, own = contract.split_digest(task.model.digest)[0], after.participants[task.participant]
    metrics = own.evaluated.get(digest, {})
    found = contract.Memorization.from_metrics(metrics)
    earlier = before.participants.get(task.participant, Measurements())
    if found is None or earlier.evaluated.get(digest) == metrics:
        return []
    subject = f"{after.name}, round {task.round}, memorization at {task.participant}"
    summary = found.summarize(own.sampled_from.get(digest))
    hint = contract.format_passages_hint(f"--out {shlex.quote(str(out))}")
    return [f"{subject}: {summary}", f"{contract.SAMPLE_CAVEAT} {hint}"]


def _add_test_data(measured: Measurements, model: str, test_data: str) -> Measurements:
    return measured.replace(test_data={**measured.test_data, model: test_data})


def _add_count(measured: Measurements, model: str, count: int | None) -> Measurements:
    """Note a model's number of test records, and drop those of forgotten evaluations."""
    kept, counts = {"initial", "alone", *measured.evaluated}, {**measured.records, model: count}
    return measured.replace(records={key: n for key, n in counts.items() if n and key in kept})


def _read(root: Path, path: Path, limit: int) -> str:
    """The file's text, or "" if it cannot be read, which the card then says."""
    try:
        return nofollow.read_text(root, path, limit)
    except OSError, ValueError:
        return ""


@dataclass(frozen=True, slots=True)
class _Line:
    metrics: dict[str, float]
    before: dict[str, float]
    has_failed: bool
    samples: object = None


def _parse(text: str, task: ParticipantTask) -> _Line | None:
    """The finite metrics in a receipt or a line, or None unless the task has written it."""
    try:
        document = json.loads(text)
        if (document["round"], document["attempt"]) != (task.round, task.attempt):
            return None
        if "error" in document:
            return _Line({}, {}, has_failed=True)
        metrics = _keep_finite(document["metrics"])
        before = _keep_finite(document.get("before", {}))
    except ValueError, KeyError, TypeError, AttributeError, RecursionError:
        return None
    return _Line(metrics, before, has_failed=False, samples=document.get("samples"))


def _keep_finite(metrics: Any) -> dict[str, float]:
    found = {name: value for name, value in metrics.items() if _is_finite(value)}
    return {
        name[:100].encode(errors="replace").decode(): float(value)
        for name, value in contract.limit_metrics(found).items()
    }


def _is_finite(value: Any) -> bool:
    return isinstance(value, int | float) and abs(value) <= sys.float_info.max


def select(entry: Entry, digest: str) -> dict[str, Figures]:
    """Each participant's figures; `together` and `adapted` only for the model with `digest`."""
    adapted = {name: tuned.metrics for name, tuned in list_adapted(entry, digest).items()}
    return {
        name: _select_comparable(one, digest, adapted.get(name, {}), is_recipe=bool(entry.recipe))
        for name, one in sorted(entry.participants.items())
    }


def _select_comparable(
    own: Measurements, digest: str, adapted: dict[str, float], *, is_recipe: bool
) -> Figures:
    """Leave out what was scored on other data than the final model, so that no view compares it."""
    rivals = {"initial": own.initial, "alone": own.alone, "adapted": adapted}
    final = own.test_data.get(digest)
    incomparable = [
        model
        for model, scores in rivals.items()
        if scores and final and own.test_data.get(model, "") not in ("", final)
    ]
    keys = {"initial": "initial", "alone": "alone", "together": digest}
    records = {model: own.records[key] for model, key in keys.items() if key in own.records}
    for model in incomparable:
        rivals[model] = {}
        records.pop(model, None)
    together = own.evaluated.get(digest, {})
    return Figures(
        **rivals,
        together=together,
        records=records,
        incomparable=incomparable,
        constant=own.constants.get(digest),
        is_recipe=is_recipe,
    )


def list_adapted(entry: Entry, digest: str) -> dict[str, FineTuning]:
    """The fine-tunings of the model with `digest`, by participant."""
    return {
        name: one.adapted
        for name, one in sorted(entry.participants.items())
        if one.adapted is not None and one.adapted.digest == digest
    }


def describe_loss(participant: str, tuned: FineTuning, *, is_local: bool) -> str | None:
    """A line for the owner if a fine-tuned model was deleted with its pod."""
    if is_local or tuned.claim is not None:
        return None
    return (
        f"the fine-tuned model of {participant} was deleted with its pod, unless the script has "
        "saved it elsewhere; next time, name a claim with `fedtrain consent --scratch`"
    )


def locate_adapted(folder: RunDir, participant: str, tuned: FineTuning) -> str:
    """Where the task has left a fine-tuned model, in words for the owner."""
    if tuned.claim is not None:
        return f"{tuned.folder} on the claim {tuned.claim}"
    return str(folder.scratch(participant) / tuned.folder)


def render_section(
    entry: Entry, figures: Mapping[str, Figures], goal: Criterion | None = None, choice: str = ""
) -> str:
    """The model card's section with the site's own figures. `choice` is from `describe_choice`."""
    is_adapted = any(own.adapted for own in figures.values())
    columns = (*COLUMNS, "adapted") if is_adapted else COLUMNS
    rows = [
        model_card.format_row(row.format_cells())
        for name, own in figures.items()
        for row in comparison.list_rows({name: own}, columns)
    ]
    lines = ["", "## At this site", ""]
    if choice:
        lines += [choice, ""]
    if shortfall := describe_shortfall(entry.reason):
        lines += [shortfall, ""]
    for caveat in list_score_caveats(figures, goal):
        lines += [model_card.quote(caveat), ""]
    if rows:
        lines += [
            "The site measured these figures on its own data: for the initial model, for that "
            "model trained further by the site alone, for this model, and for any fine-tuning of "
            "it. If the training continued from an earlier shared model, `alone` keeps what that "
            "had learned from the others, so it does not show how the site would do without them. "
            "A dash means that there is no such measurement. No privacy budget protects these "
            "figures, so pass this model on with `fedtrain export`, which leaves them out.",
            "",
            model_card.format_row(("metric", "participant", *map(comparison.name_model, columns))),
            "|---" * (2 + len(columns)) + "|",
            *rows,
            "",
        ]
    notes = [
        f"Verdict for {name}: {model_card.quote(gain_text.describe(found))}."
        for name, own in figures.items()
        if (found := own.judge(goal))
    ]
    notes += [
        f"On the test records of {name}: {gain_text.describe_constant(own.constant)}"
        for name, own in figures.items()
        if own.constant
    ]
    for name, own in figures.items():
        if advice := model_choice.advise(name, own.to_scores(), goal):
            notes.append(model_card.quote(advice))
    if choice and entry.records:
        notes.append("These counts are from the site's last tasks, not from this model's round:")
    notes += [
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
    if counts.skipped:
        text += f" ({DATA_LOG} in its scratch says why)"
    if counts.failed:
        text += f"; {counts.failed} passes over a record failed and counted as zero"
    return text


def _explain_gaps(entry: Entry, figures: Mapping[str, Figures]) -> Iterator[str]:
    for name, own in figures.items():
        if (unread := entry.participants[name].unread) is not None:
            yield f"The agent could not read the figures of {name} in {model_card.quote(unread)}."
        elif not own.together:
            yield f"The participant {name} has not measured this model."
