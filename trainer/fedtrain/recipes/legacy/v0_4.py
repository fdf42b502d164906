"""Version 0.4.0 shuffled the records again in each round, and knew neither tools nor reasoning."""

from collections.abc import Callable, Sequence
from typing import Any

from transformers.models.auto.modeling_auto import MODEL_FOR_CAUSAL_LM_MAPPING_NAMES

from fedtrain.distributed.collective import Ranks
from fedtrain.participant.round import Round
from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.exports import is_from_prodigy
from fedtrain.recipes.data.reader import Values
from fedtrain.recipes.data.record_types import UnusableRecord
from fedtrain.recipes.legacy.v0_5 import Encoder05, Examples05, Messages05
from fedtrain.recipes.settings import Settings
from fedtrain.recipes.sft.formats import leave_out_rejected
from fedtrain.recipes.sft.members import Members, is_empty
from fedtrain.recipes.sft.messages import REASONING, SPEAKERS, read_content, read_speaker
from fedtrain.recipes.sft.model_class import choose_class
from fedtrain.recipes.sft.reader import read_column
from fedtrain.recipes.sft.replies import ReplyDecoder
from fedtrain.recipes.sft.scorer import AnswerScorer
from fedtrain.recipes.sft.tokens import ChatTokenizer, Tokens
from fedtrain.recipes.sft.tools import CALLS
from fedtrain.recipes.sft.turns import Turn
from fedtrain.recipes.training.context import TaskContext
from fedtrain.recipes.training.order import Order, Slice

_SPEAKERS = ("system", "developer", "user", "human", "assistant", "gpt", "model")


class Order04(Order):
    def choose_slice(self, rnd: Round, settings: Settings, available: int, ranks: Ranks) -> Slice:
        count = settings.find_position(1, available)
        return Slice(number=rnd.number, first=rnd.number, start=0, count=count)

    def find_warning(
        self, rnd: Round, settings: Settings, available: int, context: TaskContext
    ) -> str:
        return (
            "this training began before 0.5.0, so it keeps that version's order of records, "
            "reading of files, model class and decoding; start a new training to learn from every "
            "record"
        )


class Messages04(Messages05):
    speakers = {name: SPEAKERS[name] for name in _SPEAKERS}  # noqa: RUF012

    def read_turn(self, message: Members, what: str, read_exactly: Callable[[], Any]) -> Turn:
        role = self.speakers.get(read_speaker(message, what))
        if role is None:
            raise UnusableRecord(f"the role of {what} is not system, user or assistant")
        if any(message.get(key) for key in (*CALLS, *REASONING)):
            raise UnusableRecord(f"{what} has tool calls or reasoning, which need a new training")
        weight = message.get("weight") or message.get("loss weight")
        learned = role == "assistant" and weight not in ("0", "0.0")
        return Turn(role, read_content(message, what, required=role != "system"), learned)


class Examples04(Examples05):
    has_long_texts = False
    messages = Messages04()
    difference, changed_in = "not learn its marked answers", "0.5.0"

    def flatten(self, record: dict[str, object]) -> dict[str, object]:
        return leave_out_rejected(self.options, record) if is_from_prodigy(record) else record

    def explain_no_answer(self, turns: Sequence[Turn]) -> UnusableRecord:
        return UnusableRecord("the conversation has no assistant message")

    def read_dialogue(self, values: Values, columns: Columns) -> list[Turn]:
        for role in ("tools", "history"):
            if not is_empty(values.get(role)):
                problem = "needs a training that began with 0.5.0 or later"
                raise UnusableRecord(f"column {role} {problem}")
        if "instruction" in values:
            read_column(values, columns, "instruction")  # It was needed even beside an input.
        return super().read_dialogue(values, columns)

    def join_turns(self, asked: list[Turn], answered: list[Turn]) -> list[Turn]:
        return asked + answered


class Chat04(ChatTokenizer):
    def cut_windows(self, ids: list[int]) -> list[Tokens]:
        """A long text lost all but its beginning."""
        return [(ids, ids)]


class Encoder04(Encoder05):
    chat_class = Chat04


class Replies04(ReplyDecoder):
    def skip_reasoning(self, text: str) -> str:
        return text


class Scorer04(AnswerScorer):
    replies_class = Replies04

    def find_first_token(self) -> None:
        """BART could repeat its BOS token, and so often gave empty answers."""


def _choose_text_model(_: object, config: Any) -> Any:
    """Of a model that also sees, only the text model was loaded if it has a class of its own."""
    return choose_class(config, MODEL_FOR_CAUSAL_LM_MAPPING_NAMES.values())


COMMON_PARTS: dict[str, Any] = {"order": Order04()}
PARTS: dict[str, dict[str, Any]] = {
    "SFT": {
        "reader_class": Examples04,
        "encoder_class": Encoder04,
        "scorer_class": Scorer04,
        "choose_model_class": _choose_text_model,
    },
}
