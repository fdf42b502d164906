"""One task of a participant, from loading the global model to publishing the result."""

import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Protocol, TypeVar, cast

from fedtrain import errors
from fedtrain.contract import ParticipantTask, Role
from fedtrain.errors import ContractError, FedtrainError
from fedtrain.files.layout import Tiles
from fedtrain.log import say
from fedtrain.models.weights import Weights
from fedtrain.participant import midround, seeds
from fedtrain.participant.own_layers import Home
from fedtrain.participant.round import Round
from fedtrain.participant.scaffold import Control, remembered
from fedtrain.participant.store import Store, Submission
from fedtrain.participant.submission import agree, checked_metrics, measured, submitted_twice
from fedtrain.participant.texts import check_texts
from fedtrain.privacy.budget import AttemptBudget, check_limit, check_task
from fedtrain.privacy.metrics import keep_metrics
from fedtrain.ranks import sync_steps
from fedtrain.ranks.meeting import Meeting
from fedtrain.scratch.optimizer_state import KeptOptimizer
from fedtrain.scratch.state import State
from fedtrain.steps.correction import Correction, NoCorrection
from fedtrain.steps.proximal import UNUSED, Proximal
from fedtrain.supervisor import outcome

if TYPE_CHECKING:
    from fedtrain.participant.frozenbase import FrozenBase
    from fedtrain.privacy.private import PrivateRound

Evaluate = Callable[[Any], Mapping[str, Any]]
T = TypeVar("T")


class Restorable(Protocol):
    """The state of the script's model when `rounds` began, except its weights; see `putback`."""

    def put_back(self) -> None: ...


@dataclass(slots=True, kw_only=True)
class Session:
    """One task, done by all ranks of a participant together; all ranks succeed, or all fail."""

    store: Store
    ranks: Meeting
    home: Home
    model: Any
    kept: KeptOptimizer
    beginning: Restorable | None = None
    """The model's state at the start of `rounds`, or None if the model is a mapping of arrays."""
    frozen: "FrozenBase | None" = None
    """The base model, if only an adapter is exchanged."""
    done: Callable[[ParticipantTask, str], None]
    """A function that gets each receipt as soon as it is published, while the script still runs."""
    optimizer: Any = None
    files: Mapping[str, str] | None = None
    accepted: tuple[int, int] | None = None
    submitted: bool = False
    published: bool = False
    state: State = field(default_factory=State)
    control: Control | None = None
    private: "PrivateRound | None" = None
    loaded: Weights | None = None
    secret: str = ""

    def carried_out(self, evaluate: Evaluate | None) -> Iterator[Round]:
        """Publish the untrained model, evaluate, train or personalize, as the task's role says.

        Yields a round only if the script must train.
        """
        task = self.store.task
        check_task(
            task,
            arrays=isinstance(self.model, Mapping),
            sharded=self.home.whole.sharded,
            personal=self.home.personal is not None,
        )
        self.together(lambda: check_limit(task))
        base = self.together(self.store.check_base_model)
        if task.role is Role.INIT:
            self._publish_untrained(base)
            return
        self._put_back()
        self._load()
        self._compare_frozen(has_digest=base is not None)
        self.kept.reset()
        self.secret = self.together(self.store.secret)
        rank = self.ranks.rank
        seeds.reseed(seeds.derive(task.seed, task.round, task.participant, rank, self.secret))
        if task.role is Role.EVALUATE:
            self.evaluate(evaluate)
        elif task.role is Role.PERSONALIZE:
            yield from self.personalize(evaluate)
        else:
            yield from self.train()

    def _publish_untrained(self, base: str | None) -> None:
        if self.frozen is not None:
            self.frozen.check_exportable()
        fingerprint = None if self.frozen is None else self.frozen.fingerprint
        self.publish(
            lambda: self.store.publish_untrained(self.weights, self.files, base, fingerprint)
        )

    def _compare_frozen(self, *, has_digest: bool) -> None:
        """Compare the base model with the one that the initial adapter was made for."""
        if self.frozen is None:
            return
        expected = self.together(self.store.read_fingerprint)
        if expected is not None:
            self.frozen.compare(expected)
        elif not has_digest and self.ranks.rank == 0:
            say(
                "the frozen base model is unchecked, because the initial adapter has no "
                "fingerprint of it; set spec.model.base to compare its files"
            )

    def _put_back(self) -> None:
        if self.beginning is not None:
            self.beginning.put_back()
        if self.frozen is not None:
            self.frozen.restore_buffers()

    def _load(self) -> None:
        """Load the global model, and the tensors that belong to this participant alone."""
        self.loaded = self.ranks.act(lambda: self.store.load(self.home.weights))
        if self.home.kept:
            self.home.begin(self.store.memory(), self.together)

    @property
    def weights(self) -> Weights:
        """The exchanged tensors, with the global model's names after that model is loaded."""
        return self.home.weights if self.loaded is None else self.loaded

    def train(self) -> Iterator[Round]:
        """Yield the round to the script. Raises ContractError if the script does not submit."""
        task = self.store.task
        self.together(lambda: check_texts(self.store, self.files))
        # Rank 0 reads the saved state for all ranks, because other nodes may have other volumes.
        self.state = self.together(lambda: self.store.memory().state())
        self.accepted = self.together(lambda: self.store.memory().accepted)
        self.kept.begin(task, self.accepted)
        if task.budget is not None:
            from fedtrain.privacy.private import PrivateRound

            budget, tensors = AttemptBudget(task, self.accepted), self.home.whole.tensors
            self.private = PrivateRound(budget, self.model, tensors, self.ranks, self.together)
        proximal = self.weights.proximal(task.proximal)
        correction = self._correction(proximal)
        self.home.pull(task)
        rnd = self._round(task.round, self.submit, proximal=proximal, correction=correction)
        yield from self._entered(rnd)
        if task.proximal and not proximal.asked and self.ranks.rank == 0:
            say(UNUSED)

    def _round(
        self,
        number: int,
        submit: Callable[[Submission | FedtrainError], None],
        *,
        proximal: Proximal,
        correction: Correction,
        final: bool = False,
    ) -> Round:
        task = self.store.task
        return Round(
            number=number,
            participant=task.participant,
            parameters=MappingProxyType(dict(task.parameters)),
            seed=seeds.derive(task.seed, number, task.participant, secret=self.secret),
            deadline=task.deadline,
            state=self.state,
            final=final,
            unit=task.unit,
            _midround=midround.of(task, self.model, self.ranks, self._begin_again, self.secret),
            _proximal=proximal,
            _personal=self.home.personal,
            _submit=submit,
            _correction=correction,
            _private=self.private,
            _resumed=None if self.frozen is None else self.frozen.note_resume,
        )

    def _entered(self, rnd: Round) -> Iterator[Round]:
        """Yield the round, check that the script submits, and remove the optimizers' hooks."""
        try:
            if self.frozen is not None:
                self.frozen.begin_round()
            yield rnd
            if not self.submitted:
                rnd._submit(_no_submit())
        except GeneratorExit:
            # A `break` in the script's loop raises GeneratorExit in the generator `_entered`.
            # Python also raises GeneratorExit there when it exits, if an exception has left the
            # generator open.
            if not self.submitted and not rnd._midround.ended:
                outcome.of_exception(_no_submit(), self.ranks.rank).leave(over_another=False)
            raise
        finally:
            if self.private is not None:
                self.private.remove()
            self.home.end()
            rnd._correction.detach()
            rnd._midround.close(submitted=self.published)

    def submit(self, told: Submission | FedtrainError) -> None:
        """Compare the submissions of all ranks, and publish the update; collective."""
        submission = self._agreed(told)
        if self.private is not None:
            submission = self._covered(submission, self.private)
        self.kept.save(self.store.task, self.accepted)
        control = () if self.control is None else (self.control.after(submission),)
        kept = (*self.home.kept, *control)
        self.publish(lambda: self.store.publish_update(self.weights, submission, self.state, kept))
        self.published = True

    def _covered(self, submission: Submission, private: "PrivateRound") -> Submission:
        """Write the round into the privacy ledger; return the submission without its metrics.

        All ranks wait for the ledger, so that no rank publishes before. Raises the errors of
        `PrivateRound.check` and `PrivateRound.spend`.
        """
        line = self.ranks.act(private.check)
        self._keep_metrics(submission)
        epsilon = self.together(lambda: private.spend(line))
        return Submission(samples=line.patients, steps=line.steps, metrics={}, epsilon=epsilon)

    def _keep_metrics(self, submission: Submission) -> None:
        """Write numbers that have no noise to the scratch volume; collective."""
        task, samples = self.store.task, submission.samples
        file = self.together(lambda: keep_metrics(task, samples, submission.metrics))
        if self.ranks.rank == 0:
            say(f"metrics stay at this participant, in {file}")

    def _agreed(self, told: Submission | FedtrainError) -> Submission:
        """Compare the submissions of all ranks, and return the submission of rank 0.

        Raises ContractError if the script submits twice, or has trained outside its adapter.
        """
        if self.submitted:
            raise submitted_twice()
        self.submitted = True
        told_by_all = self.ranks.gather(told)
        sync_steps.agree(told_by_all)
        submission = agree(told_by_all, self.ranks.rank, private=self.private is not None)
        if self.frozen is not None:
            self.frozen.check_unchanged()
        return submission

    def _begin_again(self) -> None:
        """Return to the start of the round, after a snapshot turned out to be unusable."""
        self._load()
        self.kept.begin(self.store.task, self.accepted)
        if self.private is not None:
            self.private.begin_again()

    def _correction(self, proximal: Proximal) -> Correction:
        """The strategy's correction for this round, attached to the optimizer given to `rounds`."""
        drift: Iterable[tuple[str, Tiles]] = ()
        if self.store.task.strategy == "SCAFFOLD":
            if self.weights.sharded:
                sentence = "SCAFFOLD: a sharded model has no control variates yet; use DDP"
                raise ContractError("ModelUnsupported", sentence)
            memory = self.store.memory()
            known = self.together(lambda: remembered(memory))
            self.control = Control(
                store=self.store, memory=memory, weights=self.weights, remembered=known
            )
            drift = self.control.drift()
        correction = self.weights.correction(self.store.task.strategy, proximal, drift)
        if self.optimizer is not None:
            correction.attach(self.optimizer)
        return correction

    def evaluate(self, evaluate: Evaluate | None) -> None:
        """Measure the global model on every rank; only rank 0's metrics are published.

        With a privacy budget they go to the scratch volume, and the receipt has no numbers.
        """
        started = time.monotonic()
        metrics, samples = self._measured(evaluate)
        submission = Submission(
            samples=samples, metrics=metrics, seconds=time.monotonic() - started
        )
        if self.store.task.budget is not None:
            self._keep_metrics(submission)
            submission = Submission(samples=0, metrics={})
        receipt = self.together(lambda: self.store.publish_evaluation(submission))
        self.done(self.store.task, receipt)

    def publish(self, act: Callable[[], str]) -> None:
        """Publish the result on all ranks if the model is sharded, else on rank 0.

        act: a function that publishes the result, and returns its receipt.
        """
        receipt = self.ranks.act(act) if self.weights.sharded else self.together(act)
        self.done(self.store.task, receipt)

    def personalize(self, evaluate: Evaluate | None) -> Iterator[Round]:
        """Yield one more round, in which the participant trains the global model for its own use.

        `evaluate` measures the model before and after this training, and only the metrics are
        published. The script gets one more round after the last round, with `final` set.
        """
        task = self.store.task
        before, _ = self._measured(evaluate)
        self._put_back()
        number = task.round + 1
        # Seed again, because the random numbers that evaluate() drew must not change the training.
        seeds.reseed(seeds.derive(task.seed, number, task.participant, self.ranks.rank))
        self.home.pull(task)

        def submit(told: Submission | FedtrainError) -> None:
            submission = self._agreed(told)
            if self.frozen is not None:
                self.frozen.restore_buffers()
            after, samples = self._measured(evaluate)
            final = replace(submission, metrics=after, samples=samples)
            receipt = self.together(lambda: self._publish_personal(final, before))
            self.done(task, receipt)
            self.published = True

        self.state = self.together(lambda: self.store.memory().state())
        proximal = self.weights.proximal(0)
        yield from self._entered(
            self._round(number, submit, proximal=proximal, correction=NoCorrection(), final=True)
        )

    def _publish_personal(self, submission: Submission, before: Mapping[str, float]) -> str:
        metrics = {"before": before, "after": submission.metrics}
        self.home.publish(self.store.memory(), metrics)
        return self.store.publish_personalization(submission, before)

    def _measured(self, evaluate: Evaluate | None) -> tuple[dict[str, float], int]:
        """Measure the model, and a personal model, whose metrics get the prefix `personal_`."""
        if evaluate is None:
            sentence = "the task is an evaluation; pass evaluate= to rounds(...)"
            raise ContractError("NoEvaluate", sentence)
        metrics, samples = measured(
            evaluate(self.model), private=self.store.task.budget is not None
        )
        if self.home.personal is not None:
            own, _ = measured(evaluate(self.home.personal.model))
            named = {f"personal_{name}": value for name, value in own.items()}
            metrics = checked_metrics({**metrics, **named})
        return metrics, samples

    def together(self, act: Callable[[], T]) -> T:
        """Run `act` on rank 0, and return its result or raise its error on all ranks."""
        failed: tuple[int, str, str] | None = None
        mine: BaseException | None = None
        result: T | None = None
        if self.ranks.rank == 0:
            try:
                result = act()
            except FedtrainError as error:
                mine, failed = error, (int(error.exit), error.reason, str(error))
        failed, told = self.ranks.tell((failed, result))
        if failed is not None:
            raise mine or errors.of(*failed)
        return cast(T, told)


def _no_submit() -> ContractError:
    return ContractError("NoSubmit", outcome.NO_SUBMIT)
