"""`rounds`: the loop that turns a training script into a participant of a federation.

    for rnd in rounds(model, optimizer=optimizer, evaluate=evaluate):
        train_one_epoch(model, optimizer)  # your own training loop
        rnd.submit(samples=len(data), metrics={"loss": loss})

`FEDTRAIN_TASK` says what the process does: publish untrained weights, train one round or several,
or evaluate. Without `FEDTRAIN_TASK` the same script trains locally.
"""

import os
import sys
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from types import MappingProxyType, TracebackType
from typing import Any

from fedtrain.checkpoint.optimizer_state import OptimizerState
from fedtrain.checkpoint.user_state import State
from fedtrain.contract import MOUNT, ROOT_ENV, TASK_ENV, ParticipantTask, Role, decode_task
from fedtrain.distributed import collective
from fedtrain.distributed.error_sync import SyncedRanks
from fedtrain.errors import ContractError
from fedtrain.log import log
from fedtrain.models.factory import create_weights, zero_proximal
from fedtrain.participant import checkpointing, seeds
from fedtrain.participant.ditto import PersonalModel
from fedtrain.participant.exchange_store import Store
from fedtrain.participant.local_layers import LocalLayers
from fedtrain.participant.round import Round
from fedtrain.participant.session import Evaluate, Session
from fedtrain.participant.submission import (
    check_submissions,
    format_metrics,
    parse_evaluation,
    submitted_twice_error,
)
from fedtrain.participant.task_source import TaskSource
from fedtrain.supervisor import outcome


def rounds(
    model: Any,
    *,
    optimizer: Any = None,
    evaluate: Evaluate | None = None,
    files: Mapping[str, str] | None = None,
    personal: Any = None,
    personal_optimizer: Any = None,
) -> Iterator[Round]:
    """Yield each round that this process trains; load, evaluate and publish as the task says.

    model: a torch module (plain, wrapped in DDP or torch.compile, or sharded by fully_shard), or a
    mapping of names to numpy arrays, which are changed in place. If the model has an adapter
    from `get_peft_model` or `add_adapter`, only that is exchanged, and the rest must stay frozen.
    optimizer: the torch optimizer. Each round resets the optimizer's
    state, or continues it if `spec.optimizerState` is Keep. Hooks in the optimizer's steps add the
    strategy's terms to the gradients, see `Round.attach`. evaluate: a function that takes the model
    and returns metrics by name, and as "samples" the number of evaluated samples. files: texts by
    file name that are published with each global model, so that Transformers and PEFT can load the
    model: config.json, tokenizer.json, adapter_config.json. personal: a second model for this
    participant alone, which the loop's body trains, too. The personal model begins as the global
    model, continues from the last accepted round, and is never sent. personal_optimizer: the torch
    optimizer of `personal`; its steps pull the personal model towards the global one (Ditto).
    Raises ContractError if the script does not fit the training's specification, and DataError if
    the participant's data or numbers cannot be used.
    """
    text = os.environ.get(TASK_ENV)
    if text is None:
        yield from _run_standalone(model, evaluate, personal, personal_optimizer)
        return
    _install_excepthook()
    try:
        first = decode_task(text)
    except ValueError as error:
        raise ContractError("BadTask", str(error)) from error
    if not isinstance(first, ParticipantTask):
        raise ContractError("BadTask", f"{TASK_ENV} holds a {type(first).__name__}")
    root = Path(os.environ.get(ROOT_ENV, MOUNT))
    ranks = SyncedRanks(collective.join(torch_model=not isinstance(model, Mapping)))
    source, optimizer_state = (
        TaskSource(root, first, ranks),
        OptimizerState(model, optimizer, ranks),
    )
    layers: LocalLayers | None = None
    initial_state: Any = None
    frozen = None
    for task in source.tasks():
        store = Store(root=root, task=task)
        receipt = ranks.broadcast(
            store.read_receipt()
        )  # all ranks use the receipt that rank 0 has read
        if receipt is not None:
            log(f"{task.output} has a receipt already; the task is not done again")
            source.report_done(task, receipt)
            continue
        if layers is None:
            adapted, whole = _find_adapter(model, store, ranks)
            layers = LocalLayers(
                all_weights=create_weights(model, ranks, task.adapters, whole=whole),
                include=task.include,
                exclude=task.exclude,
                personal=None
                if personal is None
                else PersonalModel(personal, personal_optimizer, whole=whole),
            )
            if adapted is not None:
                from fedtrain.participant.frozen_base import FrozenBase

                frozen = FrozenBase(adapted, layers.all_weights, ranks)
            if ranks.rank == 0:
                for name, why in layers.all_weights.skipped_buffers.items():
                    log(f"buffer {name!r} {why}: it is not exchanged")
            if not isinstance(model, Mapping):
                from fedtrain.participant.reset import InitialState

                models = [model] if personal is None else [model, personal]
                initial_state = InitialState(
                    models, multi_round=source.is_resident or task.role is Role.ALONE
                )
        if layers.all_weights.sharded:
            store = replace(store, ranks=ranks)
        session = Session(
            store=store,
            ranks=ranks,
            layers=layers,
            model=model,
            optimizer=optimizer,
            optimizer_state=optimizer_state,
            initial_state=initial_state,
            frozen=frozen,
            files=files,
            report_done=source.report_done,
        )
        if task.role is Role.ALONE:
            from fedtrain.participant.alone_baseline import train_alone

            yield from train_alone(session, evaluate)
        else:
            yield from session.run(evaluate)


def _find_adapter(model: Any, store: Store, ranks: SyncedRanks) -> tuple[Any, bool]:
    """The PeftModel whose adapter is exchanged, or None; and whether an adapter is passed over.

    Version 0.1.0 exchanged the whole model after `add_adapter`, and its trainings continue to.
    """
    if not hasattr(model, "named_parameters"):
        return None, False
    from fedtrain.models.peft_adapter import AddedAdapter, find_peft_model

    adapted = find_peft_model(model)
    if isinstance(adapted, AddedAdapter) and ranks.on_all_ranks(store.has_base_layers):
        return None, True
    return adapted, False


def _run_standalone(
    model: Any, evaluate: Evaluate | None, personal: Any, personal_optimizer: Any
) -> Iterator[Round]:
    """Run one round outside a federation; log the result, and do not publish it."""
    ranks = collective.join(torch_model=not isinstance(model, Mapping))
    seeds.reseed(seeds.derive(0, 1, "local", ranks.rank))

    submitted = False

    def submit(told: Any) -> None:
        nonlocal submitted
        if submitted:
            raise submitted_twice_error()
        submitted = True
        submission = check_submissions(ranks.gather(told), ranks.rank)
        if ranks.rank == 0:
            log(
                f"trained on {submission.samples} samples {format_metrics(submission.metrics)}".rstrip()
            )

    checkpointer = checkpointing.create_standalone_checkpointer(model, ranks)
    yield Round(
        number=1,
        participant="local",
        parameters=MappingProxyType({}),
        seed=seeds.derive(0, 1, "local"),
        deadline=None,
        state=State(),
        _checkpointer=checkpointer,
        _proximal=zero_proximal(model),
        _personal=None if personal is None else PersonalModel(personal, personal_optimizer),
        _submit=submit,
    )
    if not submitted and ranks.rank == 0:
        log(f"in a federation this fails (NoSubmit): {outcome.NO_SUBMIT}")
    if evaluate is not None:
        metrics, _ = parse_evaluation(evaluate(model))
        if ranks.rank == 0:
            log(f"evaluated {format_metrics(metrics)}".rstrip())


def _install_excepthook() -> None:
    """Report uncaught exceptions to `fedtrain.launch`; the previous excepthook still runs."""
    previous = sys.excepthook

    def hook(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
        collective.skip_shutdown_barrier()
        outcome.from_exception(error, collective.get_rank()).write()
        previous(kind, error, trace)

    sys.excepthook = hook
