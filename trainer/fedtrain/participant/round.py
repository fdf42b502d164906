"""`Round`: one round of training as the script sees it, usually named `rnd`."""

import operator
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any

from fedtrain.checkpoint import round_state
from fedtrain.checkpoint.user_state import State
from fedtrain.errors import ContractError, FedtrainError
from fedtrain.optim.correction import Correction, NoCorrection, Steps
from fedtrain.optim.proximal import Proximal
from fedtrain.participant import checkpointing
from fedtrain.participant.checkpointing import Checkpointer
from fedtrain.participant.ditto import PersonalModel
from fedtrain.participant.exchange_store import Submission
from fedtrain.participant.submission import clean_metrics, parse_samples

if TYPE_CHECKING:
    from fedtrain.privacy.private_round import PrivateRound


PRIVATE_KEY = "rnd.private"
"""Name under which a snapshot has the progress of `rnd.private`; no argument of `Round.resume` can
have this name.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Round:
    """One round of training that this process takes part in.

    number: the round's number, from 1. parameters: the training's `spec.parameters`, read-only.
    deadline: seconds that the operator allows for the round after the pods are ready, or None for
    no limit. seed: a seed for the order of the data, the same on all ranks, different for each
    round and participant. state: a mapping of names to arrays, tensors or JSON values, restored
    from this participant's last *accepted* round. Every rank may set values in `state`; `submit`
    saves the values of rank 0, and all ranks begin the next round with them. unit: whether
    `samples` counts "Samples" or "Tokens", or has no effect on the participant's weight
    ("Uniform"). final: whether the participant trains the global model for its own use, after the
    last round.
    """

    number: int
    participant: str
    parameters: Mapping[str, Any]
    seed: int
    deadline: float | None
    state: State
    unit: str = "Samples"
    _checkpointer: Checkpointer = field(repr=False)
    final: bool = False
    _proximal: Proximal = field(repr=False)
    _personal: PersonalModel | None = field(repr=False, default=None)
    _submit: Callable[[Submission | FedtrainError], None] = field(repr=False)
    _correction: Correction = field(repr=False, default_factory=NoCorrection)
    _private: "PrivateRound | None" = field(repr=False, default=None)
    _on_resume: Callable[[], None] | None = field(repr=False, default=None)
    _started: float = field(repr=False, default_factory=time.monotonic)

    def submit(
        self,
        *,
        samples: int,
        metrics: Mapping[str, Any] | None = None,
        steps: int = 0,
        learning_rate: float | None = None,
        momentum: float = 0.0,
    ) -> None:
        """Submit the result of this round; call `submit` once, on all ranks together.

        samples: the *participant's* total over all ranks, in the unit of `spec.weight`. steps:
        number of optimizer steps. learning_rate, momentum: the parameters of SGD. A script with
        numpy arrays passes steps, learning_rate and momentum for SCAFFOLD and FedNova; with a torch
        optimizer fedtrain reads these values itself. Raises ContractError or DataError, the same
        error on every rank.
        """
        self._checkpointer.pause_hang_detection()
        seconds = time.monotonic() - self._started
        try:
            count = parse_samples(samples, private=self._private is not None)
            reported = Steps(steps=operator.index(steps), learning_rate=learning_rate)
            counted = self._correction.count_steps(reported, momentum)
            result: Submission | FedtrainError = Submission(
                samples=count,
                steps=counted.steps,
                learning_rate=counted.learning_rate,
                norm=counted.norm,
                seconds=seconds,
                metrics=clean_metrics(
                    {} if metrics is None else metrics, private=self._private is not None
                ),
            )
        except FedtrainError as error:
            result = error
        self._submit(result)

    def private(
        self,
        model: Any,
        optimizer: Any,
        data: Any,
        *,
        patients: Iterable[Any] | None,
        batch: int = 64,
        epochs: float = 1,
        steps: int | None = None,
        microbatch: int | None = None,
    ) -> tuple[Any, Any, Any]:
        """Train within the privacy budget `spec.privacy.budget`; call `private` once, on all ranks.

            net, optimizer, loader = rnd.private(model, optimizer, data, patients=ids, batch=64)
            for x, y in loader:
                optimizer.zero_grad()
                criterion(net(x), y).backward()
                optimizer.step()

        Run the loader once, to its end, and call `optimizer.step()` for each batch. Without a
        budget the loader is an ordinary shuffled loader over `epochs` passes, and `private` changes
        nothing else.

        Args:
            model: The torch module that `rounds` got, without DDP.
            optimizer: Any torch optimizer for the model's parameters.
            data: A dataset with a length, or a DataLoader, whose sampler is not used. Every rank
                passes all data in the same order.
            patients: The patient's id for each record, or None if no patient has two records.
            batch: Mean number of patients in a step of all ranks.
            epochs: How often the round draws each patient, on average.
            steps: The number of steps in the round, in place of `epochs`.
            microbatch: Largest number of records in a batch; the weights then change only after the
                last batch of a step. With 1, every record has its own pass, so any loss works.
                Otherwise the loss must be the mean of one loss per record. Step a scheduler only if
                `loader.ends_step` is true.

        Raises:
            DataError: The round would exceed the budget (BudgetSpent).
            ContractError: The budget does not cover the model, the optimizer, the data or the loss.
        """
        if steps is not None and (type(steps) is not int or steps < 1 or epochs != 1):
            message = f"rnd.private: steps={steps!r} must be a whole number from 1"
            raise ContractError("BadSteps", f"{message}, and cannot be combined with epochs=")
        if self._private is not None:
            wrapped = self._private.wrap(
                model,
                optimizer,
                data,
                patients=patients,
                batch=batch,
                epochs=epochs,
                steps=steps,
                microbatch=microbatch,
            )
            # The script's optimizer steps only with noisy gradients, so FedProx's term joins them
            # after the clipping. Attaching also turns `proximal_term` into zero.
            self._correction.attach(optimizer)
            return wrapped
        from fedtrain.privacy import non_private

        ranks = self._checkpointer.ranks
        return non_private.wrap(
            model,
            optimizer,
            data,
            batch=batch,
            epochs=epochs,
            steps=steps,
            seed=self.seed,
            ranks=ranks,
        )

    def attach(self, optimizer: Any) -> None:
        """Attach an optimizer that the script makes inside the loop, after the call of `rounds`.

        Until the round ends, each step of the optimizer adds the strategy's term to the gradients
        (FedProx, SCAFFOLD), and the steps are counted (SCAFFOLD, FedNova). With other strategies
        `attach` changes nothing. Raises ContractError if the strategy is not defined for this
        optimizer.
        """
        self._correction.attach(optimizer)

    def gradient_terms(self) -> dict[str, Any]:
        """Terms that the strategy adds to the gradients of numpy arrays, by name, or zeros.

        The terms are computed from the current arrays:
        w −= learning_rate · (gradient + rnd.gradient_terms()["w"]).
        """
        return self._correction.add_terms(self._proximal.gradients())

    @property
    def scratch(self) -> Path:
        """The participant's own folder for caches; its contents may be deleted at any time."""
        return round_state.cache_folder(self._checkpointer.task)

    def resume(
        self, *, every: int | timedelta = checkpointing.DEFAULT_EVERY, **parts: Any
    ) -> dict[str, Any]:
        """Continue an interrupted attempt at this round; call `resume` once, on all ranks.

            progress = rnd.resume(optimizer=optimizer, scheduler=scheduler)
            for epoch in range(progress.get("epoch", 0), epochs):

        parts: everything besides the model that must be restored: torch optimizers, and any object
        with state_dict() and load_state_dict(). If the scratch volume holds a checkpoint of this
        round, `resume` restores the model, the parts and the random generators from the checkpoint.
        The return value is the progress that `step` saved in the checkpoint, or {} without a
        checkpoint. every: how often `step` saves a checkpoint, as a number of steps (int) or a
        time. `step` also saves on SIGTERM.
        """
        if self._private is not None:
            if not self._private.is_wrapped:
                raise ContractError("ResumedTooEarly", "call rnd.private before rnd.resume")
            parts[PRIVATE_KEY] = self._private
        progress = self._checkpointer.resume(every, parts)
        if self._on_resume is not None:
            self._on_resume()
        return progress

    def step(self, **progress: Any) -> None:
        """Report an optimizer step; call `step` after each optimizer step, on all ranks.

        progress: JSON values, the same on all ranks, that say where to continue. `step` takes
        microseconds unless it saves a checkpoint. After a SIGTERM `step` saves a checkpoint and
        ends the process (exit code 75). With a privacy budget and `microbatch`, only the call after
        the last batch of a private step counts.
        """
        if self._private is not None and self._private.is_mid_step:
            # A checkpoint lacks the sums of an unfinished step, and a count of batches would show
            # how many patients were drawn.
            self._checkpointer.alive()
        else:
            self._checkpointer.step(progress)

    def alive(self) -> None:
        """Report progress, as `step` does, during work that is longer than trainer.hangTimeout."""
        self._checkpointer.alive()

    def proximal_term(self) -> Any:
        """FedProx's term μ/2·‖w − w_t‖² over the trainable parameters of a torch model:

            loss = criterion(model(x), y) + rnd.proximal_term()

        Use this term if the script updates the parameters without a torch.optim.Optimizer. An
        attached optimizer adds the term's gradient in its steps, and `proximal_term` is zero. The
        term is a scalar tensor with a gradient; with strategies other than FedProx it is a zero
        that costs nothing (Li et al. 2020, see `fedtrain.optim.proximal`). Under DDP every rank
        adds the whole term.
        """
        return self._proximal.term()

    def personal_gradients(self) -> dict[str, Any]:
        """Ditto's term for a personal model of numpy arrays: {name: λ (v_k − w_t)}.

        Add the term to the personal model's gradients. Without `spec.personalization.ditto` the
        term is zero.
        """
        if self._personal is None:
            message = "rnd.personal_gradients() needs rounds(..., personal=a second model)"
            raise ContractError("NoPersonalModel", message)
        return self._personal.gradients()
