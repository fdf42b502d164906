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

from fedtrain.contract import MOUNT, ROOT_ENV, TASK_ENV, ParticipantTask, Role, decode_task
from fedtrain.errors import ContractError
from fedtrain.log import say
from fedtrain.models.choice import weights_of, without_term
from fedtrain.participant import midround, seeds
from fedtrain.participant.ditto import Personal
from fedtrain.participant.own_layers import Home
from fedtrain.participant.round import Round
from fedtrain.participant.session import Evaluate, Session
from fedtrain.participant.store import Store
from fedtrain.participant.submission import agree, measured, shown, submitted_twice
from fedtrain.participant.work import Work
from fedtrain.ranks import collective
from fedtrain.ranks.meeting import Meeting
from fedtrain.scratch.optimizer_state import KeptOptimizer
from fedtrain.scratch.state import State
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
        yield from _plain(model, evaluate, personal, personal_optimizer)
        return
    _leave_the_outcome_of_any_exception()
    try:
        first = decode_task(text)
    except ValueError as error:
        raise ContractError("BadTask", str(error)) from error
    if not isinstance(first, ParticipantTask):
        raise ContractError("BadTask", f"{TASK_ENV} holds a {type(first).__name__}")
    root = Path(os.environ.get(ROOT_ENV, MOUNT))
    ranks = Meeting(collective.join(torch_model=not isinstance(model, Mapping)))
    work, kept = Work(root, first, ranks), KeptOptimizer(model, optimizer, ranks)
    home: Home | None = None
    beginning: Any = None
    frozen = None
    for task in work.tasks():
        store = Store(root=root, task=task)
        receipt = ranks.tell(store.published())  # all ranks use the receipt that rank 0 has read
        if receipt is not None:
            say(f"{task.output} has a receipt already; the task is not done again")
            work.done(task, receipt)
            continue
        if home is None:
            adapted, whole = _find_adapter(model, store, ranks)
            home = Home(
                whole=weights_of(model, ranks, task.adapters, whole=whole),
                include=task.include,
                exclude=task.exclude,
                personal=None
                if personal is None
                else Personal(personal, personal_optimizer, whole=whole),
            )
            if adapted is not None:
                from fedtrain.participant.frozenbase import FrozenBase

                frozen = FrozenBase(adapted, home.whole, ranks)
            if ranks.rank == 0:
                for name, why in home.whole.left_out.items():
                    say(f"buffer {name!r} {why}: it is not exchanged")
            if not isinstance(model, Mapping):
                from fedtrain.participant.putback import Beginning

                models = [model] if personal is None else [model, personal]
                beginning = Beginning(models, stays=work.stays or task.role is Role.ALONE)
        if home.whole.sharded:
            store = replace(store, ranks=ranks)
        session = Session(
            store=store,
            ranks=ranks,
            home=home,
            model=model,
            optimizer=optimizer,
            kept=kept,
            beginning=beginning,
            frozen=frozen,
            files=files,
            done=work.done,
        )
        if task.role is Role.ALONE:
            from fedtrain.participant.alone import train_alone

            yield from train_alone(session, evaluate)
        else:
            yield from session.carried_out(evaluate)


def _find_adapter(model: Any, store: Store, ranks: Meeting) -> tuple[Any, bool]:
    """The PeftModel whose adapter is exchanged, or None; and whether an adapter is passed over.

    Version 0.1.0 exchanged the whole model after `add_adapter`, and its trainings continue to.
    """
    if not hasattr(model, "named_parameters"):
        return None, False
    from fedtrain.models.peftmodel import AddedAdapter, peft_model

    adapted = peft_model(model)
    if isinstance(adapted, AddedAdapter) and ranks.act(store.holds_base_layers):
        return None, True
    return adapted, False


def _plain(
    model: Any, evaluate: Evaluate | None, personal: Any, personal_optimizer: Any
) -> Iterator[Round]:
    """Run one round outside a federation; log the result, and do not publish it."""
    ranks = collective.join(torch_model=not isinstance(model, Mapping))
    seeds.reseed(seeds.derive(0, 1, "local", ranks.rank))

    submitted = False

    def submit(told: Any) -> None:
        nonlocal submitted
        if submitted:
            raise submitted_twice()
        submitted = True
        submission = agree(ranks.gather(told), ranks.rank)
        if ranks.rank == 0:
            say(f"trained on {submission.samples} samples {shown(submission.metrics)}".rstrip())

    middle = midround.nowhere(model, ranks)
    yield Round(
        number=1,
        participant="local",
        parameters=MappingProxyType({}),
        seed=seeds.derive(0, 1, "local"),
        deadline=None,
        state=State(),
        _midround=middle,
        _proximal=without_term(model),
        _personal=None if personal is None else Personal(personal, personal_optimizer),
        _submit=submit,
    )
    if not submitted and ranks.rank == 0:
        say(f"in a federation this fails (NoSubmit): {outcome.NO_SUBMIT}")
    if evaluate is not None:
        metrics, _ = measured(evaluate(model))
        if ranks.rank == 0:
            say(f"evaluated {shown(metrics)}".rstrip())


def _leave_the_outcome_of_any_exception() -> None:
    """Report uncaught exceptions to `fedtrain.launch`; the previous excepthook still runs."""
    previous = sys.excepthook

    def hook(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
        collective.do_not_wait_for_peers()
        outcome.of_exception(error, collective.rank_of_this_process()).leave()
        previous(kind, error, trace)

    sys.excepthook = hook
