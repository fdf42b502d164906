"""The recipe with a privacy budget: `fedtrain.hf` takes the steps, and counts stay on the scratch.

$FEDTRAIN_SCRATCH/<training>-<uid8>/<participant>/data.log
"""

from pathlib import Path
from typing import Any

from torch.optim.lr_scheduler import LambdaLR
from transformers import Trainer

from fedtrain.checkpoint import round_state
from fedtrain.contract import ParticipantTask
from fedtrain.distributed.collective import get_rank
from fedtrain.errors import ContractError, DataError
from fedtrain.log import log
from fedtrain.participant.round import Round
from fedtrain.recipes.data import DataOptions, TokenDataset, prepare
from fedtrain.recipes.data.tokens import Tokenizer
from fedtrain.recipes.sft.batches import IGNORED, Batch, Records, pad_records
from fedtrain.recipes.sft.logits import shift_labels
from fedtrain.recipes.sft.settings import Tuning
from fedtrain.recipes.sft.trainer import RecipeTrainer
from fedtrain.supervisor import trial_notes

DATA_LOG = "data.log"


class PrivateRecipeTrainer(RecipeTrainer):
    """Gives `fedtrain.hf` the mean loss of one record's learned tokens, and the round's plan."""

    # The recipe's own versions spread a step over the ranks, which `rnd.private` does here.
    training_step = Trainer.training_step
    get_train_dataloader = Trainer.get_train_dataloader

    def __init__(self, *given: Any, **named: Any) -> None:
        _check_unset(packing=named.get("packing"), fsdp=named.get("fsdp"))
        super().__init__(*given, **named)
        for callback in list(self.callback_handler.callbacks):
            self.remove_callback(callback)
        self.data_collator = pad_records
        self.args.remove_unused_columns = False

    def plan_round(self, rnd: Round, records: Records, tuning: Tuning) -> None:
        """Set the records, the length and the learning rates of the next round."""
        assert self.optimizer is not None
        _check_unset(duration=tuning.seconds, packing=tuning.packing, fsdp=tuning.fsdp)
        self.train_dataset, self._patients_per_step = records, tuning.batch_size
        self.args.max_steps, self.args.num_train_epochs = tuning.steps or -1, tuning.epochs

        def scale(step: int) -> float:
            # The steps of an epoch follow from the noisy patient count, which is drawn later.
            steps = self.state.max_steps
            before = (rnd.number - 1) * steps
            return tuning.scale_learning_rate(before + step, tuning.rounds * steps)

        for group in self.optimizer.param_groups:
            group["initial_lr"] = tuning.learning_rate
        self.lr_scheduler = LambdaLR(self.optimizer, scale)

    def get_total_train_batch_size(self, args: Any) -> int:
        return self._patients_per_step

    def compute_loss(
        self, model: Any, inputs: Batch, return_outputs: bool = False, num_items_in_batch: Any = 1
    ) -> Any:
        learned = (shift_labels(inputs["labels"]) != IGNORED).sum()
        return super().compute_loss(model, inputs, num_items_in_batch=learned)


def _check_unset(**fields: object) -> None:
    """Refuse what the operator refuses too, because a site cannot rely on the coordinator."""
    for name, value in fields.items():
        if value:
            message = f"a privacy budget does not work with recipe.{name}; remove it"
            raise ContractError("BudgetUnsupported", message)


def prepare_privately(
    task: ParticipantTask,
    one_record_per_patient: bool,
    folder: Path,
    options: DataOptions,
    tokenizer: Tokenizer,
    cache: Path,
) -> tuple[TokenDataset, TokenDataset | None]:
    """Like `prepare`, but counts, file names and line numbers go to `DATA_LOG` only.

    Unusable records are skipped however many they are, because a limit on them would let a single
    patient decide whether the round fails, which the coordinator sees.
    """
    if "patient" not in options.columns and not one_record_per_patient:
        raise ContractError(
            "BadRecipe",
            "a privacy budget protects patients; name the column with their ids in "
            "recipe.data.columns.patient, or set recipe.data.oneRecordPerPatient",
        )

    def write_log(line: str) -> None:
        if get_rank() == 0:
            round_state.append(task, DATA_LOG, f"round {task.round}: {line}\n")
            trial_notes.describe_data(line)

    file = round_state.participant_folder(task) / DATA_LOG
    try:
        records = prepare(folder, options, tokenizer, cache, log=write_log, skip_all_unusable=True)
    except DataError as error:
        write_log(f"{error.reason}: {error}")
        reason = error.reason
    else:
        if get_rank() == 0:
            log(f"the numbers of read and skipped records stay at this participant, in {file}")
        return records
    # Raised outside of the handler, the error does not carry the original one into the pod's log.
    if trial_notes.is_trial():  # its scratch is about to be deleted
        raise DataError(reason, "the data cannot be used; the cause is in the check's details")
    raise DataError(
        reason, f"the data cannot be used; the cause stays at the participant, in {file}"
    )
