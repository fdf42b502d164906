"""Makes a conversation or a text of a record's values."""

import functools
from collections.abc import Mapping
from dataclasses import replace

from fedtrain.recipes.data.columns import Columns
from fedtrain.recipes.data.json_files import ANSWER_ROLES, JsonValue, parse_json
from fedtrain.recipes.data.options import DataOptions
from fedtrain.recipes.data.record_types import (
    LeftOut,
    UnusableRecord,
    try_record,
)
from fedtrain.recipes.data.values import read_text
from fedtrain.recipes.sft.formats import WrongFormat
from fedtrain.recipes.sft.messages import (
    Turn,
    add_ignored,
    forget_ignored,
    is_empty,
    is_speaker,
    read_tools,
    read_turns,
)

Example = str | tuple[Turn, ...]  # a text, which is learned whole, or a conversation


def build_example(values: Mapping[str, object], columns: Columns, options: DataOptions) -> Example:
    """Return the example of a record whose values `Columns` picked.

    Raises:
        UnusableRecord: A value is missing or of the wrong kind, or no answer is to be learned.
    """
    if "text" in values:
        return read_text(values["text"], f"column {columns.name('text')}")
    turns = read_conversation(values, columns, options)
    if not any(turn.learned for turn in turns):
        if any(turn.role == "assistant" for turn in turns) and not options.began_before_0_5:
            raise LeftOut("all answers of the record are marked as not to be learned")
        raise UnusableRecord("the conversation has no assistant message")
    return turns


def read_conversation(
    values: Mapping[str, object], columns: Columns, options: DataOptions
) -> tuple[Turn, ...]:
    """The turns of a record that is not a plain text. It need not have a column for the answer."""
    if refusal := next((one for one in values.values() if isinstance(one, WrongFormat)), None):
        raise refusal
    old = options.began_before_0_5
    answers = {r: _read_answer(values, r, options) for r in ANSWER_ROLES if r in values}
    values = {**values, **answers}

    def text(role: str, *, required: bool = True) -> str:
        return read_text(values.get(role), f"column {columns.name(role)}", required=required)

    def turns(role: str, speaker: str | None = None) -> list[Turn]:
        if role not in values:
            return []
        if speaker and not _is_list(values[role]):
            return [Turn(speaker, text(role), speaker == "assistant")]
        return read_turns(values[role], f"column {columns.name(role)}", options.reading)

    for role in ("tools", "history") if old else ():
        if not is_empty(values.get(role)):
            raise UnusableRecord(f"column {role} needs a training that began with 0.5.0 or later")
    if "prompt" in values:
        asked = [replace(turn, learned=False) for turn in turns("prompt", "user")]
        conversation = _join_turns(asked, turns("completion", "assistant"), options)
    elif "instruction" in values:
        further = text("input", required=False)
        parts = filter(None, [text("instruction", required=old or not further), further])
        conversation = [*_read_history(values.get("history")), Turn("user", "\n\n".join(parts))]
        if "output" in values:
            conversation.append(Turn("assistant", text("output"), learned=True))
    else:
        conversation = turns("messages" if "messages" in values else "conversations")
    system = text("system", required=False)
    whole = add_system_prompt(tuple(conversation), system)
    if system and whole and whole[0].content != system:  # The conversation has its own.
        whole = tuple(add_ignored(whole, ["system"]))
    tools = read_tools(values)
    return tuple(replace(turn, tools=tools) for turn in whole) if tools else whole


def add_system_prompt(turns: tuple[Turn, ...], prompt: str | None) -> tuple[Turn, ...]:
    """Put `prompt` before a conversation that has no system message of its own."""
    if not prompt or not turns or turns[0].role == "system":
        return turns
    return (Turn("system", prompt, tools=turns[0].tools), *turns)


def _join_turns(asked: list[Turn], answered: list[Turn], options: DataOptions) -> list[Turn]:
    """Some preference data repeats the prompt at the start of each answer."""
    start = answered[: len(asked)]
    if options.began_before_0_6:
        return answered if start == asked and not options.began_before_0_5 else asked + answered
    if forget_ignored(start) == forget_ignored(asked):
        return add_ignored(answered, (key for turn in asked for key in turn.ignored))
    return asked + answered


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


def _read_answer(values: Mapping[str, object], role: str, options: DataOptions) -> object:
    """An answer's value, with JSON text in place of an object or of a list that has no messages."""
    answer = values[role]
    value = answer.value if isinstance(answer, JsonValue) else answer
    if not isinstance(value, dict | list):
        return value
    is_chat = _is_list(values.get("prompt"))
    is_message = functools.partial(_is_message, old=options.began_before_0_5)
    if isinstance(value, list) and (any(map(is_message, value)) or (is_chat and not value)):
        return answer
    if is_message(value):
        return UnusableRecord("is a single message; put it into a list, or keep only its text")
    if not isinstance(answer, JsonValue):  # Parquet gives a record the keys of all the others.
        return UnusableRecord("is not text; store the answer as a string of JSON")
    if options.began_before_0_4:
        return UnusableRecord(
            "is not text, and the training began before 0.4.0; store the answer as a string of "
            "JSON, or start a new training"
        )
    return try_record(answer.find_text)


def _is_message(value: object, *, old: bool) -> bool:
    """Other data has such keys too, as in {"role": "nurse"} or {"from": 1, "value": 2}."""
    if not isinstance(value, dict):
        return False
    speaker = value.get("role") or value.get("from")
    is_known = isinstance(speaker, str) and is_speaker(speaker, old=old)
    return is_known or {"role", "content"} <= value.keys()
