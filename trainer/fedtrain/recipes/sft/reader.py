"""Turns the values of a record into a conversation, or into plain text."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from fedtrain.errors import DataError
from fedtrain.recipes.data.class_labels import ClassLabels
from fedtrain.recipes.data.column_report import LABEL_NAMES, advise_context
from fedtrain.recipes.data.columns import Columns, Shape, normalize_name
from fedtrain.recipes.data.json_files import ANSWER_ROLES, JsonValue, parse_json
from fedtrain.recipes.data.reader import Content, Reader, Remarks, Values
from fedtrain.recipes.data.record_types import LeftOut, Location, Record, UnusableRecord, try_record
from fedtrain.recipes.data.remedies import mark_warning
from fedtrain.recipes.data.values import read_text
from fedtrain.recipes.sft.formats import WrongFormat, flatten_record
from fedtrain.recipes.sft.members import is_empty
from fedtrain.recipes.sft.messages import MessageReader
from fedtrain.recipes.sft.plain_form import write_example
from fedtrain.recipes.sft.settings import SFTSettings
from fedtrain.recipes.sft.tools import read_tools
from fedtrain.recipes.sft.turns import Example, Turn, add_ignored, add_system_prompt, forget_ignored
from fedtrain.recipes.sft.unread import check_placeholders, warn_of_missing_tools, warn_of_unread

_CONVERSATION_ROLES = ("messages", "conversations")


class ExampleReader(Reader[SFTSettings, Example]):
    settings_class = SFTSettings
    # Published data sets often have a column `text` or `prompt` beside the ones that matter.
    shapes: Sequence[Shape] = (
        (("messages",), ("system", "tools", "functions")),
        (("conversations",), ("system", "tools", "functions")),
        (("prompt", "completion"), ("system", "tools")),
        (("instruction", "output"), ("input", "system", "history")),
        (("text",), ()),
    )
    truth_roles = ANSWER_ROLES
    has_long_texts = True
    messages = MessageReader()

    def flatten(self, record: dict[str, object]) -> dict[str, object]:
        return flatten_record(self.options, record)

    def advise(self, used: Sequence[str], unused: Sequence[str]) -> Iterator[str]:
        if "system" in used:
            yield (
                "column system is the system prompt of its record; it is ignored if you name the "
                "others in recipe.data.columns"
            )
        # A column such as `topic` may only describe the text.
        labels = [name for name in unused if name in LABEL_NAMES]
        if labels and "text" in used and "text" not in self.options.named_roles:
            yield mark_warning(_describe_unseen(labels[0]))
        if "label" in unused and "text" not in used:
            yield mark_warning(
                "every answer is learned, whatever column label says; if it rates the "
                "answers, remove the bad ones"
            )
        if not {"messages", "conversations"} & set(used):
            yield from advise_context(unused)
        if "history" in unused and "text" not in used:
            yield mark_warning(
                "the model does not see column history, which is read only beside "
                "instruction and output, and only if you name no columns"
            )

    def read(self, values: Values, columns: Columns, unread: Sequence[str] = ()) -> Example:
        example = self.build_example(values, columns)
        check_placeholders(example, unread)
        return example

    def list_remarks(
        self, example: Example, values: Values, columns: Columns, unread: Sequence[str]
    ) -> Remarks:
        return Remarks(warn_of_missing_tools(example), warn_of_unread(example, unread))

    def write(self, example: Example, values: Values) -> Content:
        return write_example(example, as_messages=any(one in values for one in _CONVERSATION_ROLES))

    def read_file(
        self, path: Path, columns: Columns, location: Location, notes: list[str]
    ) -> Iterator[Record]:
        records = super().read_file(path, columns, location, notes)
        for record in ClassLabels(self, path, columns, location).decode(records, notes):
            # JSON has no header, and with a budget, no record's keys may decide on a failure.
            may_fail = self.options.is_trial or not self.options.private
            if may_fail and not isinstance(record.values, UnusableRecord):
                self.check_columns(record.values, record.names, location)
            yield record

    def check_columns(
        self, roles: Collection[str], names: Sequence[str], location: Location
    ) -> None:
        options = self.options
        if not options.checks_labels or "text" not in roles or "text" in options.named_roles:
            return
        for name in map(normalize_name, names):
            if name in ("label", "labels") and name not in map(normalize_name, options.context):
                other = "for plain text, set it or the participant's own columns to {text: text}"
                raise DataError("ColumnMissing", f"{location}: {_describe_unseen(name)}; {other}")

    def find_truth(self, values: Values, columns: Columns) -> object:
        role = next((role for role in _CONVERSATION_ROLES if role in values), None)
        if role is None:
            return super().find_truth(values, columns)
        turns = self.messages.read_turns(values[role], f"column {columns.name(role)}")
        return turns[-1] if turns and turns[-1].role == "assistant" else None

    def build_example(self, values: Values, columns: Columns) -> Example:
        """Raises UnusableRecord if a value is missing or of the wrong kind, or if no answer is to
        be learned."""
        if "text" in values:
            return read_text(values["text"], f"column {columns.name('text')}")
        turns = self.read_conversation(values, columns)
        if any(turn.learned for turn in turns):
            return turns
        if any(turn.role == "assistant" for turn in turns):
            raise LeftOut("all answers of the record are marked as not to be learned")
        raise UnusableRecord("the conversation has no assistant message")

    def read_conversation(self, values: Values, columns: Columns) -> tuple[Turn, ...]:
        """The turns of a record that is not a plain text, and that may lack the answer's column."""
        for value in values.values():
            if isinstance(value, WrongFormat):
                raise value
        answers = {role: self._read_answer(values, role) for role in ANSWER_ROLES if role in values}
        values = {**values, **answers}
        conversation = self.read_dialogue(values, columns)
        system = read_column(values, columns, "system", required=False)
        whole = add_system_prompt(tuple(conversation), system)
        if system and whole and whole[0].content != system:  # The conversation has its own.
            whole = tuple(add_ignored(whole, ["system"]))
        tools = read_tools(values)
        return tuple(replace(turn, tools=tools) for turn in whole) if tools else whole

    def read_dialogue(self, values: Values, columns: Columns) -> list[Turn]:
        """The turns in the columns of a shape, without those for the system prompt and tools."""
        if "prompt" in values:
            prompt = self._read_turns(values, columns, "prompt", "user")
            asked = [replace(turn, learned=False) for turn in prompt]
            answered = self._read_turns(values, columns, "completion", "assistant")
            return self.join_turns(asked, answered)
        if "instruction" in values:
            return _read_alpaca(values, columns)
        role = "messages" if "messages" in values else "conversations"
        return self._read_turns(values, columns, role)

    def join_turns(self, asked: list[Turn], answered: list[Turn]) -> list[Turn]:
        """Some preference data repeats the prompt at the start of each answer."""
        if forget_ignored(answered[: len(asked)]) == forget_ignored(asked):
            return add_ignored(answered, (key for turn in asked for key in turn.ignored))
        return asked + answered

    def _read_turns(
        self, values: Values, columns: Columns, role: str, speaker: str | None = None
    ) -> list[Turn]:
        """The turns in a column, which may be a single text if it has a usual `speaker`."""
        if role not in values:
            return []
        if speaker and not _is_list(values[role]):
            return [Turn(speaker, read_column(values, columns, role), speaker == "assistant")]
        return self.messages.read_turns(values[role], f"column {columns.name(role)}")

    def _read_answer(self, values: Values, role: str) -> object:
        """An answer's value, with JSON text in place of an object or a list without messages."""
        answer = values[role]
        value = answer.value if isinstance(answer, JsonValue) else answer
        if not isinstance(value, dict | list):
            return value
        is_message, is_chat = self.messages.is_message, _is_list(values.get("prompt"))
        if isinstance(value, list) and (any(map(is_message, value)) or (is_chat and not value)):
            return answer
        if is_message(value):
            return UnusableRecord("is a single message; put it into a list, or keep only its text")
        if not isinstance(answer, JsonValue):  # Parquet gives a record the keys of all the others.
            return UnusableRecord("is not text; store the answer as a string of JSON")
        return try_record(answer.find_text)  # as its file spells it


READER = ExampleReader


def read_column(values: Values, columns: Columns, role: str, *, required: bool = True) -> str:
    return read_text(values.get(role), f"column {columns.name(role)}", required=required)


def _read_alpaca(values: Values, columns: Columns) -> list[Turn]:
    further = read_column(values, columns, "input", required=False)
    instruction = read_column(values, columns, "instruction", required=not further)
    question = Turn("user", "\n\n".join(filter(None, [instruction, further])))
    turns = [*_read_history(values.get("history")), question]
    if "output" in values:
        turns.append(Turn("assistant", read_column(values, columns, "output"), learned=True))
    return turns


def _read_history(value: object) -> list[Turn]:
    """Alpaca's earlier questions and answers. The answers are learned too."""
    if is_empty(value):
        return []
    what, turns = "column history", []
    pairs = value if isinstance(value, list) else parse_json(read_text(value, what))
    for pair in pairs if isinstance(pairs, list) else [pairs]:
        if not isinstance(pair, list) or len(pair) != 2:
            raise UnusableRecord(f"{what} is not a list of pairs of a question and an answer")
        question, answer = (read_text(one, f"a text in {what}") for one in pair)
        turns += [Turn("user", question), Turn("assistant", answer, learned=True)]
    return turns


def _is_list(value: object) -> bool:
    return isinstance(value.value if isinstance(value, JsonValue) else value, list)


def _describe_unseen(column: str) -> str:
    return (
        f"as plain text, the model never sees column {column}; to predict that column, use the "
        "recipe TextClassification, or set recipe.data.columns to "
        f"{{prompt: text, completion: {column}}}"
    )
