"""The loader that `rnd.private` returns, which gives the script's loop one record at a time.

    for x, y in loader:  # each pass of the loop needs one backward() and one optimizer.step()

A loss therefore never sees two people, and the weights change only after a step's last record. A
rank whose share of a step is too small gets a record whose gradient does not count, so that every
step has a pass, and all ranks have equally many; a script may therefore communicate in every pass.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any

from torch import Tensor
from torch.utils.data import DataLoader

from fedtrain.errors import ContractError
from fedtrain.privacy.dpsgd.datasets import Single, read_each
from fedtrain.privacy.dpsgd.learning_rates import ReplayedRates, SteadyRates
from fedtrain.privacy.dpsgd.record_gradients import ClassWeightWarning
from fedtrain.privacy.dpsgd.steps import PrivateSteps


@dataclass(frozen=True, slots=True)
class Pass:
    """A pass of the script's loop. counts: whether its gradient is added to the step. last: whether
    it is the last one of its step."""

    counts: bool
    last: bool


class PrivateLoader:
    """The records of a round's remaining private steps; the script can iterate over them once.

    Attributes:
        waiting: the pass that the script has begun, but not yet finished.
        is_mid_step: whether the step of the last finished pass has further passes.
    """

    def __init__(
        self, source: DataLoader[Any], steps: PrivateSteps, rates: ReplayedRates | SteadyRates
    ) -> None:
        self._source, self._steps, self._rates = source, steps, rates
        self._started = False
        self._drawn: deque[Pass] = deque()
        self._watching = ExitStack()
        self.waiting: Pass | None = None
        self.is_mid_step = False

    def __len__(self) -> int:
        """The number of private steps that are left in the round."""
        return self._steps.planned - self._steps.taken

    @property
    def steps(self) -> PrivateSteps:
        """The round's steps, for fedtrain's own loops."""
        return self._steps

    @property
    def ends_step(self) -> bool:
        """Whether a scheduler should step after this batch: with `microbatch` only after a step's
        last one, and otherwise always."""
        if isinstance(self._rates, ReplayedRates):
            return True
        return not self.is_mid_step if self.waiting is None else self.waiting.last

    def __iter__(self) -> Iterator[Any]:
        passes = self.iterate_passes()
        return passes if len(self._source.dataset) else self._finish_all(passes)  # type: ignore[arg-type]

    def iterate_passes(self) -> Iterator[Any]:
        """Like `iter`, but without any records, each step has one pass, which gets None."""
        if self._started:
            raise ContractError(
                "LoaderUsed",
                "the loader of rnd.private was iterated twice in a round; remove the loop over "
                "epochs, and pass epochs= to rnd.private",
            )
        self._started = True
        return self._yield_records()

    def finish_pass(self, gradients: Sequence[Tensor] | None) -> None:
        """Add the record's gradients, if any, and take the step if this was its last record."""
        if self.waiting is None:
            raise ContractError(
                "StepMismatch",
                "optimizer.step() was called without a new batch; call it once for each batch of "
                "the loader that rnd.private returned",
            )
        self._watching.close()
        finished, self.waiting = self.waiting, None
        self._rates.observe(is_mid_step=self.is_mid_step)
        self.is_mid_step = not finished.last
        if finished.counts and gradients is not None:
            self._steps.add(gradients)
        if finished.last:
            with self._rates.apply(self._steps.taken):
                self._steps.finish()

    def close(self) -> None:
        """Stop watching the script; a second call does nothing."""
        self._watching.close()
        self._rates.close()

    def _finish_all(self, passes: Iterator[None]) -> Iterator[Any]:
        """Take the steps without the script, which has no records to run its loop on."""
        for _ in passes:
            self.finish_pass(None)
        yield from ()

    def _yield_records(self) -> Iterator[Any]:
        source, indices = self._source, self._sample_records()
        batches: Iterable[Any] = (None for _ in indices)
        if len(source.dataset):  # type: ignore[arg-type]
            batches = read_each(source, Single(source), indices, is_secret=True)
        for number, batch in enumerate(batches):
            self.waiting = self._drawn.popleft()
            self._steps.begin_pass()
            self._rates.begin_pass()
            # The script may leave out zero_grad(), and the last person's gradient must not stay.
            for parameter in self._steps.trained:
                parameter.grad = None
            if number == 0:
                self._watching.enter_context(ClassWeightWarning())
            yield batch
            if self.waiting is not None:
                raise ContractError(
                    "StepMismatch",
                    "a batch had no optimizer.step(); call it for every batch, even if the loss is "
                    "large or NaN, because the privacy accounting assumes it",
                )
        self.close()

    def _sample_records(self) -> Iterator[int]:
        """The record of each pass; workers of the DataLoader may ask for later ones early."""
        steps = self._steps
        for _ in range(len(self)):
            shares = steps.divide(steps.draw())
            share, passes = shares[steps.ranks.rank], max(1, *map(len, shares))
            for at in range(passes):
                self._drawn.append(Pass(counts=at < len(share), last=at + 1 == passes))
                yield share[at] if at < len(share) else 0
