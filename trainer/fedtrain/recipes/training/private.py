"""A round with a privacy budget: DP-SGD on each drawn record's mean loss.

`PrivateSteps` charges the ledger, draws the people, clips each gradient to the norm `CLIP`, adds
the noise and lets the optimizer step. The noisy gradient is not clipped again.
"""

from typing import Any

from fedtrain.contract import ParticipantTask
from fedtrain.errors import ContractError
from fedtrain.participant.round import Round, begin_private_steps
from fedtrain.privacy.dpsgd.steps import PrivateSteps
from fedtrain.privacy.local_metrics import log_step
from fedtrain.recipes.settings import Settings
from fedtrain.recipes.training.batches import Records
from fedtrain.recipes.training.optimizer import create_optimizer, set_learning_rate
from fedtrain.recipes.training.ordinary import LOGGED_STEPS
from fedtrain.recipes.training.private_data import FailedPasses
from fedtrain.recipes.training.private_passes import PrivatePasses
from fedtrain.recipes.training.runner import ModelRunner


class PrivateLoop:
    """Trains the rounds of a process whose first task is `task`; losses stay on the scratch."""

    def __init__(self, runner: ModelRunner, task: ParticipantTask) -> None:
        self._runner, self._task = runner, task
        self.optimizer = create_optimizer(runner.recipe.model)
        self.failures = FailedPasses(task)
        self.passes = PrivatePasses(runner, self.optimizer, self.failures)

    def train_round(self, rnd: Round, records: Any, settings: Settings) -> None:
        """Train and submit a round, or the rest of an interrupted one; collective.

        records: `Records` that also have `list_patients`.
        """
        check_private_settings(settings)
        runner, model = self._runner, self._runner.recipe.model
        steps = begin_private_steps(
            rnd,
            model,
            self.optimizer,
            records=len(records),
            patients=records.list_patients(),
            batch=settings.batch_size,
            epochs=1 if settings.steps else settings.epochs,
            steps=settings.steps,
        )
        steps.vector = self.passes.vector
        losses, count = logged = rnd.resume(optimizer=self.optimizer).get("losses", (0.0, 0))
        before, total = (rnd.number - 1) * steps.planned, settings.rounds * steps.planned
        model.train()
        runner.watch_steps(rnd)
        while steps.taken < steps.planned:
            rate = settings.learning_rate * settings.scale_learning_rate(
                before + steps.taken, total
            )
            set_learning_rate(self.optimizer, rate)
            added, drawn = self._take_step(rnd, steps, records)
            losses, count = losses + added, count + drawn
            if is_last := steps.taken == steps.planned:
                self.failures.report(runner.ranks)
            if runner.ranks.rank == 0 and (is_last or steps.taken % LOGGED_STEPS == 0):
                values = _average(losses - logged[0], count - logged[1]) | {"learning_rate": rate}
                log_step(self._task, rnd.number, steps.taken, values)
                runner.log(f"round {rnd.number}, private step {steps.taken} of {steps.planned}")
                logged = losses, count
            mean = _average(added, drawn).get("loss")
            rnd.report(steps.taken, steps.planned, loss=mean, records=int(drawn))
            rnd.step(losses=[losses, count])
        model.zero_grad()
        rnd.submit(samples=len(records), steps=steps.planned, metrics=_average(losses, count))

    def _take_step(self, rnd: Round, steps: PrivateSteps, records: Records) -> list[float]:
        """Take a step, and return the sum and the number of its finite losses on all ranks."""
        share = steps.divide(steps.draw())[steps.ranks.rank]
        total, count = 0.0, 0
        for losses in self.passes.add_to_step(steps, [records[index] for index in share]):
            finite = losses[losses.isfinite()]  # a record without labels has the loss NaN
            total, count = total + finite.sum().item(), count + len(finite)
            rnd.alive()
        steps.restore_model()  # the last pass may have failed half-way
        steps.finish()
        return self._runner.sum_ranks(total, count)


def check_private_settings(settings: Settings) -> None:
    """Refuse what the operator refuses too, because a site cannot rely on the coordinator."""
    fields = {"duration": settings.seconds, "packing": settings.packing, "fsdp": settings.fsdp}
    for name, value in fields.items():
        if value:
            message = f"a privacy budget does not work with recipe.{name}; remove it"
            raise ContractError("BudgetUnsupported", message)


def _average(losses: float, count: float) -> dict[str, float]:
    return {"loss": losses / count} if count else {}
