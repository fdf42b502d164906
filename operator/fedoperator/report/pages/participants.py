"""Writes the report's table of participants, each with a strip of its state in every round."""

import statistics
from collections import Counter
from collections.abc import Iterable

from fedoperator.api.task_status import TaskStatus
from fedoperator.report.data.page_data import ReportData
from fedoperator.report.html import markup
from fedoperator.report.html.markup import Cell, Exact, Raw
from fedoperator.verdicts import attendance
from fedtrain.contract import Role

_LETTERS = {
    "accepted": "A",
    "reported": "P",
    "failed": "F",
    "late": "L",
    "rejected": "R",
    "dropped": "D",
    "declined": "N",
    "quarantined": "Q",
    "in progress": "o",
    "not invited": ".",
}


def render(figures: ReportData) -> Raw:
    spec = figures.training.spec
    headers = ["participant", "rounds", "accepted", "missed#", "lost attempts#", "samples#"]
    headers += ["weight, mean#", "seconds, mean#", f"{figures.score}, last#"]
    gaps, scores = attendance.find_gaps(spec, figures.trained), _find_last_scores(figures)
    lost_attempts = Counter[str]()
    for one in figures.setbacks:
        lost_attempts[one.name] += one.attempts if one.role is Role.TRAIN else 0
    rows: list[list[Cell]] = []
    for index, (name, tasks) in enumerate(_group_tasks(figures).items()):
        accepted = [task for task in tasks.values() if task.state == "Accepted"]
        cells: list[Cell] = [
            name,
            Raw(f'<span class="strip" data-strip="{index}" data-keep></span>'),
            f"{len(accepted)}/{len(tasks)}",
            len(gaps.get(name, ())) or None,
            lost_attempts[name] or None,
            accepted[-1].samples if accepted else None,
            _average(task.weight for task in accepted),
            _average(task.seconds for task in accepted),
            scores.get(name) if figures.score else None,
        ]
        rows.append(cells)
    note = (
        "Samples are from the last accepted round; weight and seconds are averaged over "
        "accepted rounds"
    )
    if spec.budget is not None:
        note += "; with a privacy budget, samples are a noisy count of people"
    if spec.shares_noise:
        note = "With shared noise, participants report no samples or seconds, and have no weights"
    if figures.score:
        note += f"; {figures.score} is from the participant's latest evaluation of a shared model"
    legend = markup.element("div", class_="legend strip", id="strip-legend", data_keep=True)
    headers, rows = markup.drop_empty_columns(headers, rows)
    table = markup.table("table-who", "Current and former participants", headers, rows, f"{note}.")
    return markup.join([legend, table])


def to_json(figures: ReportData) -> dict[str, object]:
    """Each row's strip with a letter for each round, and the words for those letters."""
    kinds = {(a.name, a.round): a.kind for a in figures.setbacks if a.role is Role.TRAIN}
    numbers, strips = [record.spec.round for record in figures.trained], []
    for name, tasks in _group_tasks(figures).items():
        letters = (_choose_letter(tasks.get(n), kinds.get((name, n), "")) for n in numbers)
        strips.append([name, "".join(letters)])
    return {"strips": strips, "words": {letter: word for word, letter in _LETTERS.items()}}


def _group_tasks(figures: ReportData) -> dict[str, dict[int, TaskStatus]]:
    """Each participant's tasks by round, in the order of the spec, and removed ones last."""
    found: dict[str, dict[int, TaskStatus]] = {name: {} for name in figures.training.spec.by_name}
    for record in figures.trained:
        for task in record.status.participants:
            found.setdefault(task.name, {})[record.spec.round] = task
    return found


def _find_last_scores(figures: ReportData) -> dict[str, Cell]:
    """Each participant's score in its latest evaluation, or why that has failed."""
    scores: dict[str, Cell] = {}
    for task in (task for record in figures.trained for task in record.status.evaluation):
        if task.is_lost:
            scores[task.name] = task.reason or task.state
        elif figures.score in task.metrics:
            scores[task.name] = Exact(task.metrics[figures.score])
    return scores


def _average(values: Iterable[float | None]) -> Cell:
    known = [value for value in values if value is not None]
    return Exact(statistics.fmean(known)) if known else None


def _choose_letter(task: TaskStatus | None, setback: str) -> str:
    state = "not invited" if task is None else task.state.lower()
    return _LETTERS.get(setback) or _LETTERS.get(state, _LETTERS["in progress"])
