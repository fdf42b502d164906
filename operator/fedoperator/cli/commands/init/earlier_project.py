"""Reads the project that --from names, and takes over its flags.

`FLAGS_FILE` has those that a manifest lacks, because they describe the members' own files.
"""

import argparse
import copy
import json
import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from fedoperator.api.status import EarlierTraining
from fedoperator.api.training import TrainingSpec
from fedoperator.cli import model_download
from fedoperator.cli.commands.init import run_settings
from fedoperator.client import changes, manifest, training_reader
from fedoperator.common.errors import UnreadableError, UsageError
from fedoperator.local import earlier_run, project_folders
from fedoperator.rounds.model import continuation
from fedoperator.rounds.observed import Problem
from fedoperator.runtime.run_directory import RunDir
from fedtrain.common import file_status
from fedtrain.contract import USUAL_LENGTH, normalize_label
from fedtrain.contract.splitting import (
    DATA_FOLDER,
    FLAGS_FILE,
    LEARNED_FILE,
    MANIFEST,
    TEST_FILE,
    TRAIN_FILE,
    EarlierLimits,
    EarlierSplit,
    SplitResult,
    WrittenData,
)

_LAYOUT_FLAGS = ("header", "separator", "each", "plain_text", "ids", "no_person")
_SPLITTING_FLAGS = ("split_by", "participants")


@dataclass(frozen=True, slots=True, kw_only=True)
class EarlierProject:
    """A folder that init has written.

    Attributes:
        run: The --out folder of its training, or None if that is not in the project.
        round: That of the model to continue, or None for the result.
        written_spec: What its manifest says, whereas `spec` and `document` have the settings of
            `run` if --from has named that.
        predecessors: The projects that it has continued with spec.model.from, but without --from.
        untraced: The name of a training before those, whose records are unknown.
    """

    folder: Path
    document: Mapping[str, Any]
    spec: TrainingSpec
    run: Path | None
    flags: Mapping[str, Any]
    written_spec: TrainingSpec
    round: int | None = None
    predecessors: Sequence[EarlierProject] = ()
    untraced: str | None = None

    @property
    def name(self) -> str:
        return str(self.document["metadata"]["name"])

    @property
    def differences(self) -> list[str]:
        found = changes.diff(self.written_spec.to_dict(), self.spec.to_dict())
        return [changes.format_change(*change) for change in found]

    @property
    def recipe(self) -> Mapping[str, Any]:
        """As the manifest has it."""
        return dict(self.document["spec"]["recipe"])

    @property
    def limits(self) -> EarlierLimits:
        return EarlierLimits(
            max_length=self.recipe.get("maxLength", USUAL_LENGTH if self.spec.budget else None),
            max_new_tokens=self.recipe.get("maxNewTokens"),
        )

    @property
    def written_columns(self) -> dict[str, str]:
        columns = self.recipe["data"].get("columns", {})
        return {role: name for role, name in columns.items() if role != "context"}

    @property
    def context(self) -> list[str]:
        return list(self.recipe["data"].get("columns", {}).get("context", []))

    @property
    def templates(self) -> dict[str, str]:
        return dict(self.recipe["data"].get("templates", {}))


def read(given: Path, choice: model_download.RoundChoice = None) -> EarlierProject:
    """`given` is a project, or an --out folder in it. Raises UsageError."""
    project = _read_project(given)
    number = _find_best_round(project) if choice == "best" else choice
    project = last = replace(project, round=number)
    _check_run(project)
    while not file_status.exists(last.folder / DATA_FOLDER / LEARNED_FILE):
        training = RunDir(last.run).read_training() if last.run else None
        if training is None:
            return replace(project, untraced=last.spec.model.earlier)
        if (pinned := training.status.earlier) is None:
            break
        if (before := _find_predecessor(pinned, project)) is None:
            return replace(project, untraced=pinned.name)
        project = replace(project, predecessors=[*project.predecessors, before])
        last = before
    return project


def _find_best_round(project: EarlierProject) -> int:
    if project.run is None:
        raise UsageError(f"--round best: {project.folder} has no run; name a round by its number")
    found = training_reader.LocalSource(RunDir(project.run), str(project.run))
    return model_download.select_model(found, found.get_training(), "best").round


def _check_run(project: EarlierProject) -> None:
    """Raises UsageError if the run lacks the chosen round, or a budget would get lost."""
    if project.run is None or (training := RunDir(project.run).read_training()) is None:
        return
    if project.spec.budget is None and (training.spec.budget or project.written_spec.budget):
        owner = project.run if training.spec.budget else project.folder
        raise UsageError(
            f"--from: {project.run} and {project.folder / MANIFEST} differ in whether they have a "
            f"privacy budget; to keep it, use --from {owner}"
        )
    if project.round is not None and training.status.global_model is not None:
        record = earlier_run.read_round(RunDir(project.run), training, project.round)
        if isinstance(model := continuation.find_model(training, project.round, record), Problem):
            raise UsageError(f"--round: {model.message}")


def _find_predecessor(pinned: EarlierTraining, project: EarlierProject) -> EarlierProject | None:
    """The project of a training, if that still has its files and reads them like `project`."""
    if pinned.folder is None:
        return None
    try:
        training = RunDir(Path(pinned.folder)).read_training()
        found = _read_project(Path(pinned.folder))
    except UsageError:
        return None  # The summary warns of it.
    written = _describe_data(found)
    has_files = all(_has_records(Path(written.data, one)) for one in written.folders.values())
    is_same = training is not None and training.uid == pinned.uid
    is_alike = (found.context, found.templates) == (project.context, project.templates)
    return found if has_files and is_same and is_alike else None


def _read_project(given: Path) -> EarlierProject:
    path = given.resolve()
    is_run = not file_status.exists(path / MANIFEST) and file_status.exists(path / "status.yaml")
    folder = path.parent if is_run else path
    if not file_status.exists(folder / MANIFEST):
        raise UsageError(
            f"--from: {given} has no {MANIFEST}; name the folder that init has written"
        )
    try:
        resources = manifest.parse_resources(manifest.read_text(str(folder / MANIFEST)))
    except UnreadableError as error:
        raise UsageError(f"--from: {folder / MANIFEST} {error}") from None
    document, *others = resources
    if others:
        raise UsageError(
            f"--from: {folder / MANIFEST} has sites, which keep their own data; continue it with "
            "`fedtrain site invite --from`"
        )
    if problem := next(iter(manifest.find_problems(document)), None):
        raise UsageError(f"--from: {folder / MANIFEST} is invalid: {problem}")
    spec = written_spec = run_settings.parse_spec(document)
    if is_run and (training := RunDir(path).read_training()) is not None:
        document = run_settings.adopt(document, training.spec)
        spec = run_settings.parse_spec(document)
    reads_own_files = spec.recipe is not None and spec.recipe.data.files == [TRAIN_FILE]
    if overridden := next((one.name for one in spec.participants if one.recipe), None):
        raise UsageError(
            f"--from: {given} gives {overridden} its own recipe settings, which init cannot carry "
            "over; to continue it, copy the manifest and set spec.model.from"
        )
    if not (project_folders.is_project(document) and reads_own_files):
        raise UsageError(
            f"--from: {folder / MANIFEST} does not read its data as init writes it; to continue "
            "it, copy it and set spec.model.from"
        )
    run = path if is_run else _find_run(folder, document["metadata"]["name"])
    flags = _read_flags(folder / DATA_FOLDER / FLAGS_FILE)
    return EarlierProject(
        folder=folder, document=document, spec=spec, run=run, flags=flags, written_spec=written_spec
    )


def _find_run(project: Path, name: str) -> Path | None:
    runs = [RunDir(file.parent) for file in sorted(project.glob("*/status.yaml"))]
    phases = {
        run.root: training.without_output().status.phase
        for run in runs
        if (training := run.read_training()) is not None and training.name == name
    }
    finished = [path for path, phase in phases.items() if phase == "Succeeded"]
    if len(finished) > 1:
        raise UsageError(
            f"--from: {name} has been trained in {', '.join(map(str, finished))}; choose one of "
            f"them, as in --from {finished[0]}"
        )
    if phases and not finished:
        path, phase = phases.popitem()
        raise UsageError(f"--from: {path} has no final model, because it is {phase}; finish it")
    return finished[0] if finished else None


def _read_flags(file: Path) -> dict[str, Any]:
    try:
        return dict(json.loads(file.read_bytes()))
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, TypeError) as error:
        raise UsageError(f"--from: {file} cannot be read ({error}); remove it") from None


def record_flags(
    options: argparse.Namespace,
    columns: Mapping[str, Sequence[str]],
    earlier: EarlierSplit | None,
    result: SplitResult,
) -> str:
    """The text of `FLAGS_FILE`. Of each role's names, that of the written files comes first."""
    inherited = earlier.column_choices if earlier else {}
    names = {}
    for role in (*columns, *inherited):
        written = [result.columns[role]] if role in result.columns else []
        names[role] = list(
            dict.fromkeys([*written, *inherited.get(role, ()), *columns.get(role, ())])
        )
    flags = {name: getattr(options, name) for name in (*_LAYOUT_FLAGS, *_SPLITTING_FLAGS)}
    members = dict(earlier.names if earlier else {})
    members |= {share.branch: share.name for share in result.shares if share.branch}
    return json.dumps({"columns": names, "names": members, **flags}, indent=1) + "\n"


def inherit(given: argparse.Namespace, earlier: EarlierProject) -> argparse.Namespace:
    """The flags, completed with those of the earlier project. Raises UsageError."""
    options, recipe, spec = copy.copy(given), earlier.recipe, earlier.spec
    if given.no_person and (person := earlier.written_columns.get("patient")):
        raise UsageError(f"--no-person: {earlier.folder} has people in {person!r}; remove the flag")
    is_split = any(getattr(given, name) for name in _SPLITTING_FLAGS)
    for name in _LAYOUT_FLAGS if is_split else (*_LAYOUT_FLAGS, *_SPLITTING_FLAGS):
        if not getattr(given, name) and name in earlier.flags:
            setattr(options, name, earlier.flags[name])
    options.system_prompt = given.system_prompt or recipe.get("systemPrompt")
    if given.person:
        options.no_person = given.no_person
    else:
        options.one_record_per_person |= recipe["data"].get("oneRecordPerPatient", False)
    if given.model and os.path.isdir(given.model):
        options.model = os.path.realpath(given.model)
    fixed = {
        "model": _find_base(earlier),
        "context": earlier.context,
        "template": list(earlier.templates.items()),
        "multi_label": recipe.get("multiLabel", False),
        "epsilon": spec.budget.epsilon if spec.budget and spec.is_rehearsal else None,
    }
    for name, value in fixed.items():
        if getattr(options, name) and getattr(options, name) != value:
            raise UsageError(
                f"--{name.replace('_', '-')} must stay as in {earlier.folder / MANIFEST}; remove "
                "it, or remove --from to train a new model"
            )
        setattr(options, name, value)
    return options


def _find_base(earlier: EarlierProject) -> str:
    """The base model's name on the Hub, or its folder."""
    base = earlier.spec.model.base
    assert base is not None, "a recipe needs one"
    if base.hub:
        return base.hub
    link = earlier.folder / DATA_FOLDER / str(base.claim_name)
    if not file_status.is_dir(link):
        raise UsageError(f"--from: the base model is no longer in {link}; restore it")
    return os.path.realpath(link)


def describe_split(
    earlier: EarlierProject, options: argparse.Namespace, labels: Sequence[str]
) -> EarlierSplit:
    """What the SDK must know of the project. Raises UsageError if `labels` lack an earlier one."""
    recipe = earlier.recipe
    old, listed = recipe.get("labels", []), set(map(normalize_label, labels))
    if labels and (lost := [label for label in old if normalize_label(label) not in listed]):
        raise UsageError(f"--labels lacks {lost[0]!r}, which the earlier model has; add it")
    choices = {role: [name] for role, name in earlier.written_columns.items()}
    choices = dict(earlier.flags.get("columns", choices))
    if options.one_record_per_person:
        choices.pop("patient", None)
    return EarlierSplit(
        written=[_describe_data(one) for one in (*earlier.predecessors, earlier)],
        recipe=recipe["name"],
        labels=old,
        label_map=recipe["data"].get("labelMap", {}),
        column_choices=choices,
        names=earlier.flags.get("names", {}),
        has_budget=earlier.spec.budget is not None,
    )


def _describe_data(project: EarlierProject) -> WrittenData:
    """A participant that the manifest no longer lists may still have trained the model. Unlike the
    user's own folders, those that init writes have a .gitignore."""
    data = project.folder / DATA_FOLDER
    listed = {one.name: one.data.claim_name for one in project.spec.participants if one.data}
    folders = {}
    for path in sorted(file.parent for file in data.glob("*/.gitignore")):
        is_written = re.fullmatch("[a-z0-9-]+", path.name) and _has_records(path)
        if is_written and path.name not in listed.values():
            folders[path.name] = path.name
    return WrittenData(
        data=str(data),
        folders=folders | listed,
        columns=project.written_columns,
        has_learned_file=file_status.exists(data / LEARNED_FILE),
    )


def _has_records(folder: Path) -> bool:
    return file_status.is_file(folder / TRAIN_FILE) and file_status.is_file(folder / TEST_FILE)
