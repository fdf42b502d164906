"""The baseline Alone: train the initial model on this participant's data only, and evaluate it.

One task plays rounds 1 to `task.round` of a federation with a single participant and FedAvg. Each
round is an ordinary `Session`, so seeds, `rnd.state`, the optimizer and own layers behave as they
do in the real federation. Only the exchange differs: the trained model is saved in

    $FEDTRAIN_SCRATCH/<training>-<uid8>/<participant>/alone-<rounds>/

and the next round loads it from there, which also lets a later attempt resume. The training reads
and writes nothing outside that folder, which is removed once the metrics are published.
"""

import shutil
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, fields, replace
from pathlib import Path

import numpy as np

from fedtrain.aggregation.lora import svd
from fedtrain.checkpoint import round_state
from fedtrain.checkpoint.round_state import RoundState, RoundStateWriter, SavedTensors
from fedtrain.checkpoint.user_state import STATE_FILE, State
from fedtrain.common import file_status
from fedtrain.contract import ALONE_LABEL, ParticipantTask, Role
from fedtrain.distributed.collective import Ranks
from fedtrain.errors import ContractError, DataError, TryAgain
from fedtrain.files import publication
from fedtrain.files.layout import Array
from fedtrain.files.lora_pairs import find_pairs
from fedtrain.files.schema import TensorSpec
from fedtrain.models.weights import Weights
from fedtrain.participant.exchange_store import Store
from fedtrain.participant.local_layers import MODEL_FILE, LocalTensors
from fedtrain.participant.publishing.submission import Submission
from fedtrain.participant.round import Round
from fedtrain.participant.session import Evaluate, Session
from fedtrain.supervisor.progress import tracker

_DATA_FILE = "data-digest"

Attempt = tuple[int, int]
"""A round, and the attempt that trained it."""


def train_alone(session: Session, evaluate: Evaluate | None) -> Iterator[Round]:
    """Yield the rounds of the session's task, then evaluate the model and publish its metrics.

    Raises ContractError if the script cannot evaluate, or if the task still has a privacy budget,
    which `fedtrain.supervisor.local_only` removes.
    """
    task, ranks = session.store.task, session.ranks
    if task.budget is not None:
        message = "with a privacy budget, the baseline Alone must be started by fedtrain.launch"
        raise ContractError("BudgetUnsupported", message)
    if evaluate is None:
        raise ContractError("NoEvaluate", "the baseline Alone needs evaluate= in rounds(...)")
    can_resume = not session.layers.all_weights.sharded
    previous = ranks.on_rank_zero(lambda: _find_progress(task, can_resume=can_resume))
    for number in range(previous[0] + 1 if previous else 1, task.round + 1):
        ranks.log(f"training alone: round {number} of {task.round}")
        tracker.set_lap(number - 1, task.round)
        yield from _local_session(session, Role.TRAIN, number, previous).run(evaluate)
        previous = number, task.attempt
    yield from _local_session(session, Role.EVALUATE, task.round, previous).run(evaluate)
    if ranks.rank == 0:
        _remove_progress(task)


def bind_progress(task: ParticipantTask, data: str) -> None:
    """For a recipe: note the digest of the data that the saved rounds are trained on."""
    round_state.append(task, _DATA_FILE, f"{data}\n")


def drop_other_progress(task: ParticipantTask, ranks: Ranks, digest: Callable[[], str]) -> None:
    """For a recipe: remove the rounds that were trained on other data; collective."""
    file = round_state.participant_folder(task) / _DATA_FILE
    with round_state.scratch_errors("StateUnreadable"):
        publication.refresh_path(file)
        noted = set(file.read_text().split()) if file_status.exists(file) else set()
    if ranks.broadcast(noted) and noted != {digest()} and ranks.rank == 0:
        with round_state.scratch_errors("ScratchNotWritable"):
            for folder in file.parent.glob("*/"):
                publication.remove(folder)
            file.unlink()  # last, so that the next attempt finishes an interrupted removal


def _find_progress(task: ParticipantTask, *, can_resume: bool) -> Attempt | None:
    """The last round that an earlier attempt saved. Without one, clear away all leftovers."""
    folder = RoundState.from_task(task, None).folder
    publication.refresh_path(folder)
    saved = folder.glob(f"[0-9]*-[0-9]*/{STATE_FILE}") if can_resume else ()
    names = (file.parent.name.partition("-") for file in saved)
    last = max(((int(number), int(attempt)) for number, _, attempt in names), default=None)
    if last is None:
        _remove_progress(task)
    return last


def _remove_progress(task: ParticipantTask) -> None:
    for folder in round_state.participant_folder(task).parent.glob(f"{ALONE_LABEL}*/"):
        shutil.rmtree(folder, ignore_errors=True)


def _local_session(session: Session, role: Role, number: int, previous: Attempt | None) -> Session:
    """The session that trains round `number`, or evaluates its model."""
    alone_task = session.store.task

    def report_done(_: ParticipantTask, receipt: str) -> None:
        if role is Role.EVALUATE:
            session.report_done(alone_task, receipt)

    task = replace(alone_task, role=role, round=number, roster=None)  # there is no update to sign
    names = [spec.name for spec in session.layers.exchanged.schema.tensors]
    model = LocalTensors(session.layers.all_weights, names, MODEL_FILE)
    root, ranks = session.store.root, session.store.ranks
    store = _LocalStore(root=root, task=task, ranks=ranks, previous=previous, model=model)
    shared = {field.name: getattr(session, field.name) for field in fields(session)}
    shared.update(store=store, report_done=report_done)
    return _LocalSession(**shared)


@dataclass(frozen=True, slots=True, kw_only=True)
class _LocalStore(Store):
    """Keeps each round's model on the scratch volume instead of publishing an update."""

    previous: Attempt | None
    model: LocalTensors

    def round_state(self) -> RoundState:
        return RoundState.from_task(self.task, self.previous)

    def publish_update(
        self,
        weights: Weights,
        submission: Submission,
        state: State | None = None,
        saved: Sequence[SavedTensors] = (),
    ) -> str:
        """Save the model and `state`. Raises DataError (NotFinite) and TryAgain."""
        for spec in weights.schema.tensors:
            if not all(np.isfinite(tile).all() for _, tile in weights.values(spec.name)):
                message = f"tensor {spec.name!r} holds NaN or infinite values after round"
                raise DataError("NotFinite", f"{message} {self.task.round} of training alone")
        # No rank has all of a sharded model, so it stays in memory for the next round.
        tensors = saved if weights.sharded else (*saved, self.model)
        target = self.round_state()
        with RoundStateWriter(target, weights.schema, feedback=False, ranks=self.ranks) as writer:
            writer.commit(State() if state is None else state, tensors)
        return ""


class _LocalSession(Session):
    """Starts from the model of the previous round, or from the initial model in round 1."""

    store: _LocalStore

    def _begin_checks(self) -> None:
        """The federation's own rounds have already given the warnings about this script."""

    def _load(self) -> None:
        store = self.store
        if store.previous is None:
            super()._load()
            return
        saved, on_rank_zero = store.round_state(), self.ranks.on_rank_zero
        self.layers.restore(saved, on_rank_zero)
        if not self.weights.sharded and not store.model.restore(saved, on_rank_zero):
            folder = Path(*saved.folder.parts[-2:])
            raise TryAgain("StateUnreadable", f"{folder} on the scratch volume has no model")
        if store.averages_products:
            self._factorize()

    def _factorize(self) -> None:
        """Split each product B·A as the aggregator does, because the split affects the training."""
        for pair in find_pairs(self.weights.schema):
            a, b = self._gather(pair.a), self._gather(pair.b)
            b, a, _ = svd.sum_products([(1.0, b, a)], a)
            for spec, factor in ((pair.a, a), (pair.b, b)):
                self.weights.fill(spec.name, [(0, factor.astype(np.float32).reshape(-1))])

    def _gather(self, spec: TensorSpec) -> Array:
        """A LoRA factor as a matrix, from the parts of all ranks if the model is sharded."""
        own = list(self.weights.values(spec.name))
        flat = np.empty(np.prod(spec.shape), np.float32)
        for tiles in self.ranks.gather(own) if self.weights.sharded else [own]:
            for start, tile in tiles:
                flat[start : start + tile.size] = tile
        return flat.reshape(spec.shape[0], -1)
