"""Makes a conversation or a text of a record's values."""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from fedtrain.recipes.data.columns import Columns, normalize_name
from fedtrain.recipes.data.exports import Members, is_from_prodigy, judge_prodigy_answer
from fedtrain.recipes.data.json_files import ANSWER_ROLES, JsonAnswer, parse_json
from fedtrain.recipes.data.options import DataOptions
from fedtrain.recipes.data.record_types import UnusableRecord, try_record
from fedtrain.recipes.data.values import read_text

SPEAKERS = {
    "system": "system",
    "developer": "system",
    "user": "user",
    "human": "user",
    "assistant": "assistant",
    "gpt": "assistant",
    "model": "assistant",
}
# Training on a conversation without these parts would teach something else than its author meant.
UNSUPPORTED = ("tool calls", "function call", "reasoning", "reasoning content", "thinking")
_LEARNED_ROLES = (*ANSWER_ROLES, "messages", "conversations", "text")


@dataclass(frozen=True, slots=True)
class Turn:
    role: str
    content: str
    learned: bool = False


Example = str | tuple[Turn, ...]  # a text, which is learned whole, or a conversation


def leave_out_rejected(options: DataOptions, record: Members) -> Members:
    """See `Encoder.flatten`. If Prodigy's record is left out, the cause replaces its answer."""
    if options.keeps_old_reading or not is_from_prodigy(record):
        return record
    others = [name for role, name in options.columns.items() if role not in _LEARNED_ROLES]
    taken = set(map(normalize_name, others))
    learned = {normalize_name(options.columns.get(role, role)) for role in _LEARNED_ROLES} - taken
    left_out = judge_prodigy_answer(record["answer"], is_learned="answer" in learned)
    if left_out is None or "answer" in taken:
        return record
    return record | dict.fromkeys(learned & record.keys(), left_out)


def build_example(
    values: Mapping[str, object], columns: Columns, *, json_answers: bool = True
) -> Example:
    """Return the example of a record whose values `Columns` picked.

    Raises:
        UnusableRecord: A value is missing or of the wrong kind.
    """
    answers = (role for role in ANSWER_ROLES if role in values)
    values = {**values, **{role: _read_answer(values, role, json_answers) for role in answers}}

    def text(role: str, *, required: bool = True) -> str:
        return read_text(values.get(role), f"column {columns.name(role)}", required=required)

    def turns(role: str, speaker: str | None = None) -> list[Turn]:
        if speaker and not isinstance(values[role], list):
            return [Turn(speaker, text(role), speaker == "assistant")]
        return read_turns(values[role], f"column {columns.name(role)}")

    if "text" in values:
        return text("text")
    for role in ("tools", "history"):
        if values.get(role) not in (None, "", "[]", []):
            raise UnusableRecord(f"column {role} is not supported")
    if "prompt" in values:
        asked = [replace(turn, learned=False) for turn in turns("prompt", "user")]
        conversation = asked + turns("completion", "assistant")
    elif "instruction" in values:
        parts = filter(None, [text("instruction"), text("input", required=False)])
        conversation = [Turn("user", "\n\n".join(parts)), Turn("assistant", text("output"), True)]
    else:
        conversation = turns("messages" if "messages" in values else "conversations")
    if not any(turn.learned for turn in conversation):
        raise UnusableRecord("the conversation has no assistant message")
    return add_system_prompt(tuple(conversation), text("system", required=False))


def add_system_prompt(example: Example, prompt: str | None) -> Example:
    """Put `prompt` before a conversation that has no system message of its own."""
    if isinstance(example, str) or not prompt or example[0].role == "system":
        return example
    return (Turn("system", prompt), *example)


def _read_answer(values: Mapping[str, object], role: str, json_answers: bool) -> object:
    """An answer's value, with JSON text in place of an object or of a list that has no messages."""
    answer = values[role]
    value = answer.value if isinstance(answer, JsonAnswer) else answer
    if not isinstance(value, dict | list):
        return value
    is_chat = isinstance(values.get("prompt"), list)
    if isinstance(value, list) and (any(map(_is_message, value)) or (is_chat and not value)):
        return value
    if _is_message(value):
        return UnusableRecord("is a single message; put it into a list, or keep only its text")
    if not isinstance(answer, JsonAnswer):  # Parquet gives a record the keys of all the others.
        return UnusableRecord("is not text; store the answer as a string of JSON")
    if not json_answers:
        return UnusableRecord(
            "is not text, and the training began before 0.4.0; store the answer as a string of "
            "JSON, or start a new training"
        )
    return try_record(answer.find_text)


def _is_message(value: object) -> bool:
    """Other data has such keys too, as in {"role": "nurse"} or {"from": 1, "value": 2}."""
    if not isinstance(value, dict):
        return False
    speaker = value.get("role") or value.get("from")
    is_known = isinstance(speaker, str) and speaker.strip().lower() in SPEAKERS
    return is_known or {"role", "content"} <= value.keys()


def read_turns(value: object, what: str) -> list[Turn]:
    if not isinstance(value, list):  # A table has the messages as JSON in a cell.
        value = parse_json(read_text(value, what))
    if isinstance(value, UnusableRecord):
        raise UnusableRecord(f"{what} {value}")
    if not isinstance(value, list) or not all(isinstance(message, dict) for message in value):
        raise UnusableRecord(f"{what} is not a list of messages")
    if not value:
        raise UnusableRecord(f"{what} is empty")
    turns = (_read_turn(message, f"a message in {what}") for message in value)
    return [turn for turn in turns if turn.content]


def _read_turn(message: Mapping[str, object], what: str) -> Turn:
    speaker = read_text(message.get("role") or message.get("from"), f"the role of {what}")
    role = SPEAKERS.get(speaker.strip().lower())
    if role is None:
        raise UnusableRecord(f"the role of {what} is not system, user or assistant")
    if any(message.get(key) for key in UNSUPPORTED):
        raise UnusableRecord(f"{what} has tool calls or reasoning, which are not supported")
    content = message.get("content") or message.get("value")
    if isinstance(content, list):
        if not all(isinstance(part, dict) and part.get("type") == "text" for part in content):
            raise UnusableRecord(f"{what} has parts that are not text")
        content = "".join(read_text(p.get("text") or p.get("value"), what) for p in content)
    weight = message.get("weight") or message.get("loss weight")
    learned = role == "assistant" and weight not in ("0", "0.0")
    return Turn(role, read_text(content, what, required=role != "system"), learned)
