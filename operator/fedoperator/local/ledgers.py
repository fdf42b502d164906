"""Makes a local run count what its participants have spent in other --out folders.

A training with spec.model.from gets copies of the earlier ledgers, so that folder can be deleted
afterward, and keeps using those in --claim folders. Runs on the same data folder count each other
once its owner has set a limit in any of them. Any other training may be about other people, or
about public data, so it only gets a warning.
"""

import contextlib
import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from fedoperator.api.participant import Participant
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.common.errors import UsageError
from fedoperator.common.formatting import join_first
from fedoperator.local import ledger_room
from fedoperator.local.ledger_room import LIMIT_PATH, has_limit
from fedoperator.runtime import data_folders, scratch
from fedoperator.runtime.local_commands import Machine
from fedoperator.runtime.run_directory import RunDir
from fedtrain.common import file_status
from fedtrain.contract import MANIFEST_FILE, SCHEMA_FILE, read_global_history
from fedtrain.contract.spending import list_spending, read_accepted
from fedtrain.contract.splitting import MANIFEST
from fedtrain.privacy import ledger
from fedtrain.privacy.ledger import gaps

_MAX_FOLDERS = 3


def carry_over(training: Training, spec: TrainingSpec, machine: Machine) -> None:
    """Add the ledgers of other runs on the same people to those of the participants in `spec`, and
    check that a new training fits their limits. Repeating it adds nothing. Raises UsageError."""
    if training.status.terminal:
        return
    earlier, others = _find_earlier(training), _list_other_runs(training, machine)
    if earlier is not None:
        _copy_earlier(training, spec, machine, earlier, others)
    folders = data_folders.find(spec, machine.claims, machine.scripts)
    for party in (one for one in spec.parties if one.name in folders):
        try:
            _copy_variants(training, party, folders[party.name], machine, others)
        except (ledger.LedgerError, OSError) as error:
            what = f"the ledger of another run on the data of {party.name} cannot be copied"
            raise UsageError(f"privacy: {what}: {error}; restore it") from error
    if training.status.started_at is None and spec.budget is not None:
        if earlier is not None:
            _check_ledgers(training, spec, machine)
        ledger_room.check(training, spec, machine)
    data_folders.record(machine.folder, folders)


def _copy_earlier(
    training: Training,
    spec: TrainingSpec,
    machine: Machine,
    earlier: RunDir,
    others: Sequence[RunDir],
) -> None:
    """Copy the ledgers of the earlier training, and of its other continuations."""
    ancestors = _list_ancestors(earlier)
    for party in spec.parties:
        try:
            used = _list_scratches(ancestors, party)
            source = used[0] if used else earlier.scratch(party.name)
            _follow_claim(training, party, used, machine, "spec.model.from")
            first = ledger.read(source)
            scratches = ((run, run.scratch(party.name)) for run in others)
            related = [one for run, one in scratches if _is_related(run, one, source, training)]
            if not any(file_status.is_dir(one / ledger.FOLDER) for one in (source, *related)):
                continue
            own = scratch.create(machine.folder, party.name, party.scratch, machine.claims)
            _import_all([source, *related], own, first.own_limit)
            gaps.declare_other_people(own, gaps.read_other_people(source))
        except (ledger.LedgerError, OSError) as error:
            what = f"the earlier privacy ledger of {party.name} cannot be copied"
            raise UsageError(f"spec.model.from: {what}: {error}; restore it") from error


def _import_all(sources: Iterable[Path], own: Path, inherited: ledger.Limit | None = None) -> None:
    """A limit that the owner has set in `own` stays. Any other is a copy, which can only fall: to
    the `inherited` one, or else to the lowest of the sources. Raises LedgerError and OSError."""
    limit = ledger.read(own).own_limit
    if limit is None:
        ledger.mark_limit_as_copied(own)
        limit = inherited
    elif ledger.has_copied_limit(own):
        limit = None if inherited is None else limit.tighten(inherited)
    for source in sources:
        ledger.import_entries(source, own)
    if limit is not None:  # an older ledger's lower limit was raised on purpose
        ledger.update(own, lambda known: replace(known, own_limit=limit))


def _copy_variants(
    training: Training, party: Participant, folder: Path, machine: Machine, others: Sequence[RunDir]
) -> None:
    """Copy the ledgers of the other runs on a data `folder`, if the owner has set a limit in any of
    them or in this run. Raises UsageError, LedgerError and OSError."""
    is_limited = has_limit(
        scratch.locate(machine.folder, party.name, party.scratch, machine.claims)
    )
    homes = (run.root / "scratch" for run in others)
    if not (is_limited or any(file_status.list_folders_with(one, LIMIT_PATH) for one in homes)):
        return  # without reading all those runs
    variants: list[Path] = []
    for run in others:
        names = data_folders.list_readers(run, folder, party.name, training.name)
        variants += map(run.scratch, names)
    limited = list(filter(has_limit, variants))
    if is_limited or limited:
        _follow_claim(training, party, limited, machine, "privacy")
        own = scratch.create(machine.folder, party.name, party.scratch, machine.claims)
        _import_all(variants, own)


def _follow_claim(
    training: Training, party: Participant, used: Sequence[Path], machine: Machine, field: str
) -> None:
    """Link the scratch to the --claim folder of an earlier run, because spending in a copy would
    escape the limit there. Raises UsageError, LedgerError and OSError."""
    link = next(filter(file_status.is_symlink, used), None)
    path = machine.folder.scratch(party.name)
    if link is None or (training.status.started_at is not None and file_status.exists(path)):
        return
    claim = link.resolve(strict=True)
    if training.spec.budget is None and ledger.read(claim).limit is None:
        return
    own = scratch.locate(machine.folder, party.name, party.scratch, machine.claims)
    if own == path and not scratch.is_used(path):
        scratch.link(path, claim)
    elif own.resolve() != claim:
        remedy = f"move {path} away" if own == path else "pass that folder to --claim"
        raise UsageError(
            f"{field}: {party.name} has its privacy ledger in the --claim folder {claim}, "
            f"which would not count what it spends in {own}; {remedy}"
        )


def _check_ledgers(training: Training, spec: TrainingSpec, machine: Machine) -> None:
    """Raises UsageError if a ledger lacks a training of the earlier model, or a limit."""
    run, pinned = _find_earlier(training), training.status.earlier
    assert run is not None
    assert pinned is not None
    model, missing, unlimited = (run.exchange / pinned.model.path).parent, list[str](), []
    try:
        spending = []
        # Round 0 reports a model that is gone.
        if file_status.exists(model / MANIFEST_FILE) and not spec.only_evaluates:
            manifest = json.loads((model / MANIFEST_FILE).read_bytes())
            schema = (model / SCHEMA_FILE).read_text(encoding="utf-8")
            *history, last = read_global_history(manifest, schema)
            history.append(replace(last, name=pinned.name, privacy=pinned.privacy))
            spending = list_spending(schema, history, pinned.uid, read_accepted(model))
        for party in spec.participants:
            own = scratch.create(machine.folder, party.name, party.scratch, machine.claims)
            known = ledger.read(own)
            missing += (gap.message for gap in gaps.find(spending, party.name, known, known.site))
            if known.updates and not known.owner_limits:
                unlimited.append(own)
    except (ValueError, KeyError, TypeError, OSError) as error:
        what = f"the privacy ledgers cannot be compared with {model}"
        raise UsageError(f"spec.model.from: {what}: {error}") from error
    if missing:
        raise UsageError("\n".join(f"spec.model.from: {message}" for message in missing))
    if unlimited:
        problem = (
            "spec.model.from: the epsilon of this training adds to what its participants have "
            "already spent; choose a limit for all trainings together"
        )
        raise ledger_room.ask_for_limits(problem, unlimited)


def find_uncounted(training: Training, spec: TrainingSpec, machine: Machine) -> Iterator[str]:
    """Warn of the spending in nearby runs that the ledgers of this run lack."""
    if spec.budget is None or training.status.terminal:
        return
    others, earlier = _list_other_runs(training, machine), _find_earlier(training)
    names, paths = [], set[Path]()
    for party in spec.participants:
        own = scratch.locate(machine.folder, party.name, party.scratch, machine.claims)
        counted = _list_trainings(own) | {training.uid}
        nearby = [run.scratch(party.name) for run in others]
        if earlier is not None and counted == {training.uid}:  # it may have been renamed
            nearby += [p for p in earlier.root.glob("scratch/*") if p.name not in spec.by_name]
        if missed := {path for path in nearby if _list_trainings(path) - counted}:
            names.append(party.name)
            paths |= missed
    if names:
        yield (
            f"privacy: the epsilon of {join_first(names, 5)} does not count what was spent in "
            f"{join_first(sorted(map(str, paths)), _MAX_FOLDERS)}. If the people are the same, "
            "their total is higher; to add it up, continue that training with spec.model.from, or "
            "share the participant's scratch folder with --claim CLAIM=FOLDER"
        )


def _find_earlier(training: Training) -> RunDir | None:
    earlier = training.status.earlier
    return None if earlier is None or earlier.folder is None else RunDir(Path(earlier.folder))


def _list_other_runs(training: Training, machine: Machine) -> list[RunDir]:
    """The runs next to --out, to the manifest, and to the earlier training. Each continuation that
    `fedtrain init --from` writes has a project of its own, in or beside the others. Raises
    UsageError."""
    places = {machine.folder.root.parent, machine.scripts}
    found = set[Path]()
    try:
        if (earlier := _find_earlier(training)) is not None:
            places.add(earlier.root.parent)
            projects = [place for place in places if file_status.exists(place / MANIFEST)]
            for home in {*projects, *(project.parent for project in projects)}:
                places.update(file_status.list_folders_with(home, MANIFEST))
        for place in places:
            found.update(map(Path.resolve, file_status.list_folders_with(place, "status.yaml")))
    except OSError as error:
        raise UsageError(f"cannot look for the privacy ledgers of nearby runs: {error}") from error
    return [RunDir(root) for root in sorted(found - {machine.folder.root})]


def _list_ancestors(earlier: RunDir) -> dict[RunDir, Training | None]:
    """The earlier run, the one that it has continued, and so on, as far as they can be read."""
    runs: dict[RunDir, Training | None] = {earlier: None}
    with contextlib.suppress(UsageError):  # `find_uncounted` names their ledgers instead
        training = runs[earlier] = earlier.read_training()
        while training and (pinned := training.status.earlier) and (run := _find_earlier(training)):
            training = run.read_training()
            if training is None or training.uid != pinned.uid or run in runs:
                break  # it was deleted, and another training may have its folder
            runs[run] = training
    return runs


def _list_scratches(ancestors: Mapping[RunDir, Training | None], party: Participant) -> list[Path]:
    """The participant's earlier scratches with a ledger, the latest first. It may have skipped a
    training, or have had the same --claim under another name."""
    paths = []
    for run, training in ancestors.items():
        paths.append(run.scratch(party.name))
        if training is not None and party.scratch is not None:
            same = (one for one in training.spec.parties if one.scratch == party.scratch)
            paths += filter(file_status.is_symlink, (run.scratch(one.name) for one in same))
    return [
        path
        for path in paths
        if file_status.is_symlink(path) or file_status.is_dir(path / ledger.FOLDER)
    ]


def _is_related(run: RunDir, own: Path, source: Path, training: Training) -> bool:
    """Whether a run has continued from the same model, or its ledger in `own` counts a training
    that the one in `source` does."""
    pinned = training.status.earlier
    assert pinned is not None
    if not (spent := _list_trainings(own)):
        return False
    if spent & _list_trainings(source):
        return True
    with contextlib.suppress(UsageError):  # `find_uncounted` names its ledger instead
        other = run.read_training()
        return bool(other and other.status.earlier and other.status.earlier.uid == pinned.uid)
    return False


def _list_trainings(folder: Path) -> set[str]:
    """The uids of the trainings that a ledger has charged, or its path if it cannot be read."""
    try:
        return {update.uid for one in ledger.read(folder).site for update in one.updates}
    except ledger.LedgerError, OSError:
        return {str(folder)}
