"""Reads a list of chat messages, in OpenAI's format or in ShareGPT's."""

import functools
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from fedtrain.recipes.data.json_files import JsonValue, parse_json
from fedtrain.recipes.data.record_types import UnusableRecord
from fedtrain.recipes.data.values import read_text
from fedtrain.recipes.sft.formats import BEDROCK, GEMINI, refuse_format
from fedtrain.recipes.sft.members import Members, list_unread, parse_exactly, read_exact_json
from fedtrain.recipes.sft.tools import CALLS, CallReader, name_results
from fedtrain.recipes.sft.turns import Turn, add_ignored

SPEAKERS: Mapping[str, str] = {
    "system": "system",
    "developer": "system",
    "user": "user",
    "human": "user",
    "assistant": "assistant",
    "gpt": "assistant",
    "model": "assistant",
    "chatgpt": "assistant",
    "function_call": "assistant",
    "tool": "tool",
    "function": "tool",
    "observation": "tool",
}
REASONING = ("reasoning content", "reasoning", "thinking")
CONTENT, PART_TEXT = ("content", "value"), ("text", "value")
_LEARNED_IF_TRUE = ("weight", "loss weight", "loss", "train", "training")
_TRUE, _FALSE = ("true", "1", "1.0"), ("false", "0", "0.0")
MESSAGE_KEYS = ("role", "from", "id", "masked", "eot", *_LEARNED_IF_TRUE)
RESULT_KEYS = ("name", "tool call id")


class MessageReader:
    """`what` names a column or a message in errors. Each method raises UnusableRecord."""

    calls = CallReader()
    part_keys: Sequence[str] = ("type",)

    def read_turns(self, value: object, what: str) -> list[Turn]:
        """The turns in a column."""
        messages = _list_messages(value, what)
        read_exactly = functools.cache(lambda: read_exact_json(value, what))
        turns = [
            self.read_turn(one, f"a message in {what}", functools.partial(_pick, read_exactly, at))
            for at, one in enumerate(messages)
        ]
        return name_results(self.drop_empty(turns))

    def drop_empty(self, turns: Sequence[Turn]) -> list[Turn]:
        """An empty message may have had other keys, which another turn then notes."""
        kept = [turn for turn in turns if turn.content or not turn.is_plain]
        return add_ignored(kept, (key for turn in turns for key in turn.ignored))

    def read_turn(self, message: Members, what: str, read_exactly: Callable[[], Any]) -> Turn:
        """`read_exactly` returns the message with its own keys and numbers."""
        _check_format(message)
        speaker = read_speaker(message, what)
        role = SPEAKERS.get(speaker)
        if role is None:
            raise UnusableRecord(f"the role of {what} is not system, user, assistant or tool")
        turn = Turn(role, "", ignored=tuple(self.list_unread(message, speaker, role)))

        def read(key: str) -> str:
            return read_text(message.get(key), f"the {key} of {what}", required=False)

        if role == "tool":
            content = read_content(message, what, required=False)
            return replace(turn, content=content, call_id=read("tool call id"), name=read("name"))
        if role != "assistant":
            if role == "user":
                return self.read_question(turn, message, what)
            return replace(turn, content=read_content(message, what, required=False))
        if speaker == "function_call":  # ShareGPT has the call in place of the text.
            written = parse_exactly(read_content(message, what), what)
            content, (calls, unread) = "", self.calls.read_calls(written, what)
        else:
            written = self.calls.find_calls(message, what, read_exactly)
            calls, unread = self.calls.read_calls(written, what)
            content = read_content(message, what, required=not calls)
        reasoning = next(filter(None, map(read, REASONING)), "")
        learned, unclear = _read_marks(message)
        turn = replace(turn, learned=learned, ignored=(*turn.ignored, *unclear, *unread))
        return replace(turn, content=content, reasoning=reasoning, calls=calls)

    def read_question(self, turn: Turn, message: Members, what: str) -> Turn:
        """The user's `turn` with its content."""
        return replace(turn, content=read_content(message, what))

    def list_unread(self, message: Members, speaker: str, role: str) -> Iterator[str]:
        """The keys of a message and of its parts whose content is lost."""
        read = (*MESSAGE_KEYS, *RESULT_KEYS) if role == "tool" else MESSAGE_KEYS
        synonyms: list[Sequence[str]] = [CONTENT]
        if role == "assistant":
            synonyms.append(REASONING)
            if speaker != "function_call":
                synonyms.append(CALLS)
        yield from list_unread(message, read, *synonyms)
        for part in list_parts(message.get("content") or message.get("value")):
            yield from list_unread(part, self.part_keys, PART_TEXT)

    def is_message(self, value: object) -> bool:
        """Other data has such keys too, as in {"role": "nurse"} or {"from": 1, "value": 2}."""
        if not isinstance(value, dict):
            return False
        speaker = value.get("role") or value.get("from")
        role = SPEAKERS.get(speaker.strip().lower()) if isinstance(speaker, str) else None
        return role not in (None, "tool") or {"role", "content"} <= value.keys()


def _list_messages(value: object, what: str) -> list[Members]:
    messages = value.value if isinstance(value, JsonValue) else value
    if not isinstance(messages, list):  # A table has the messages as JSON in a cell.
        messages = parse_json(read_text(messages, what))
    if isinstance(messages, UnusableRecord):
        raise messages.about(what)
    if not isinstance(messages, list) or not all(isinstance(one, dict) for one in messages):
        raise UnusableRecord(f"{what} is not a list of messages")
    if not messages:
        raise UnusableRecord(f"{what} is empty")
    return messages


def list_parts(content: object) -> list[dict[str, object]]:
    return [part for part in content if isinstance(part, dict)] if isinstance(content, list) else []


def _check_format(message: Members) -> None:
    if message.get("parts") and not message.get("content"):
        raise refuse_format(GEMINI)
    for part in list_parts(message.get("content")):
        if not part.get("type") and part.keys() & {"text", "tooluse", "toolresult"}:
            raise refuse_format(BEDROCK)


def read_speaker(message: Members, what: str) -> str:
    if not message.keys() & {"role", "from"}:
        raise UnusableRecord(f"{what} has no key role")
    speaker = read_text(message.get("role") or message.get("from"), f"the role of {what}")
    return speaker.strip().lower()


def read_content(message: Members, what: str, *, required: bool = True) -> str:
    content = message.get("content") or message.get("value")
    if isinstance(content, list):
        if not all(isinstance(part, dict) and part.get("type") == "text" for part in content):
            remedy = "images are read with recipe.images, and only from the user"
            raise UnusableRecord(f"{what} has parts that are not text; {remedy}")
        content = "".join(read_text(p.get("text") or p.get("value"), what) for p in content)
    return read_text(content, what, required=required)


def _read_marks(message: Members) -> tuple[bool, list[str]]:
    """Whether an answer is to be learned, and the marks that are neither true nor false."""
    learned, unclear = True, []
    for key in (*_LEARNED_IF_TRUE, "masked"):
        if message.get(key) in (None, ""):
            continue
        mark = str(message[key]).strip().lower()
        if mark in (_TRUE if key == "masked" else _FALSE):
            learned = False
        elif mark not in (*_TRUE, *_FALSE):
            unclear.append(key)
    return learned, unclear


def _pick(read_list: Callable[[], Any], at: int) -> Any:
    return read_list()[at]
