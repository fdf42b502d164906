"""Reads a list of chat messages, in OpenAI's format or in ShareGPT's."""

import functools
import json
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from fedtrain.contract import READING
from fedtrain.recipes.data.columns import normalize_name
from fedtrain.recipes.data.json_files import JsonValue, parse_json
from fedtrain.recipes.data.record_types import UnusableRecord
from fedtrain.recipes.data.values import read_text
from fedtrain.recipes.sft.formats import BEDROCK, GEMINI, refuse_format

_SPEAKERS = {
    "system": "system",
    "developer": "system",
    "user": "user",
    "human": "user",
    "assistant": "assistant",
    "gpt": "assistant",
    "model": "assistant",
}
_NEWER_SPEAKERS = {
    "chatgpt": "assistant",
    "function_call": "assistant",
    "tool": "tool",
    "function": "tool",
    "observation": "tool",
}
"""The roles that versions before 0.5.0 refused."""
_REASONING = ("reasoning content", "reasoning", "thinking")
_CALLS = ("tool calls", "function call")
_WEIGHTS = ("weight", "loss weight")
_LEARNED_IF_TRUE = (*_WEIGHTS, "loss", "train", "training")
_TRUE, _FALSE = ("true", "1", "1.0"), ("false", "0", "0.0")
_CONTENT, _PART_TEXT = ("content", "value"), ("text", "value")
_ARGUMENTS = ("arguments", "args", "parameters")
_MESSAGE_KEYS = ("role", "from", "id", "masked", "eot", *_LEARNED_IF_TRUE)
_RESULT_KEYS = ("name", "tool call id")
_CALL_KEYS = ("id", "type", "index")


@dataclass(frozen=True, slots=True)
class Call:
    """A call of a tool. `arguments` is the JSON of an object."""

    name: str
    arguments: str
    id: str = ""


@dataclass(frozen=True, slots=True)
class Turn:
    """A message of the system, the user, the assistant or a tool.

    Args:
        call_id, name: The call that a tool's message answers, and that tool.
        tools: The JSON of the tools that the conversation offers, which each of its turns has.
        ignored: The keys with content that were not read, also in the message's parts and calls.
    """

    role: str
    content: str
    learned: bool = False
    reasoning: str = ""
    calls: tuple[Call, ...] = ()
    call_id: str = ""
    name: str = ""
    tools: str = ""
    ignored: tuple[str, ...] = ()

    @property
    def is_plain(self) -> bool:
        return not (self.reasoning or self.calls or self.role == "tool")


def read_turns(value: object, what: str, reading: int = READING) -> list[Turn]:
    """The turns in a column, by the rules of `DataOptions.reading`.

    Raises UnusableRecord.
    """
    messages = value.value if isinstance(value, JsonValue) else value
    if not isinstance(messages, list):  # A table has the messages as JSON in a cell.
        messages = parse_json(read_text(messages, what))
    if isinstance(messages, UnusableRecord):
        raise UnusableRecord(f"{what} {messages}")
    if not isinstance(messages, list) or not all(isinstance(one, dict) for one in messages):
        raise UnusableRecord(f"{what} is not a list of messages")
    if not messages:
        raise UnusableRecord(f"{what} is empty")
    read_exactly = functools.cache(lambda: _read_exact_json(value, what))
    turns, what = [], f"a message in {what}"
    for at, message in enumerate(messages):
        if reading < 3:
            turns.append(_read_old_turn(message, what))
        else:
            pick = functools.partial(_pick, read_exactly, at)
            turns.append(_read_turn(message, what, pick, is_lossy=reading < 4))
    kept = [turn for turn in turns if turn.content or not turn.is_plain]
    if reading >= 4:  # An empty message may have had other keys.
        kept = add_ignored(kept, (key for turn in turns for key in turn.ignored))
    return _name_results(kept)


def add_ignored(turns: Sequence[Turn], keys: Iterable[str]) -> list[Turn]:
    """Note at the first turn those `keys` that no turn has noted."""
    noted = {key for turn in turns for key in turn.ignored}
    missing = [key for key in keys if key not in noted]
    if not turns or not missing:
        return list(turns)
    return [replace(turns[0], ignored=(*turns[0].ignored, *missing)), *turns[1:]]


def forget_ignored(turns: Sequence[Turn]) -> tuple[Turn, ...]:
    """The turns as the model gets them, for a comparison."""
    return tuple(replace(turn, ignored=()) for turn in turns)


def read_tools(values: Mapping[str, object]) -> str:
    """The JSON of a record's tools in OpenAI's format, or "" if it has none."""
    tools = _list_tools(values.get("tools"), "column tools")
    functions = _list_tools(values.get("functions"), "column functions")
    tools += [tool for tool in functions if tool not in tools]
    return _dump(tools, "column tools") if tools else ""


def _list_tools(value: object, what: str) -> list[object]:
    if is_empty(value):
        return []
    tools = _read_exact_json(value, what)
    if not isinstance(tools, list) or not all(isinstance(tool, dict) for tool in tools):
        raise UnusableRecord(f"{what} is not a list of tools")
    return [one if "function" in one else {"type": "function", "function": one} for one in tools]


def is_empty(value: object) -> bool:
    return (value.value if isinstance(value, JsonValue) else value) in (None, "", "[]", [])


def write_message(turn: Turn, write_arguments: Callable[[str], object] = str) -> dict[str, Any]:
    """The turn in OpenAI's format, in which `write_arguments` gets the JSON of each call."""
    message: dict[str, Any] = {"role": turn.role, "content": turn.content}
    for call in turn.calls:
        function = {"name": call.name, "arguments": write_arguments(call.arguments)}
        written = {"id": call.id} if call.id else {}
        message.setdefault("tool_calls", []).append(
            written | {"type": "function", "function": function}
        )
    further = {"reasoning_content": turn.reasoning, "tool_call_id": turn.call_id, "name": turn.name}
    return message | {key: text for key, text in further.items() if text}


def _read_old_turn(message: Mapping[str, object], what: str) -> Turn:
    role = _SPEAKERS.get(_read_speaker(message, what))
    if role is None:
        raise UnusableRecord(f"the role of {what} is not system, user or assistant")
    if any(message.get(key) for key in (*_CALLS, *_REASONING)):
        raise UnusableRecord(f"{what} has tool calls or reasoning, which need a new training")
    weight = message.get("weight") or message.get("loss weight")
    learned = role == "assistant" and weight not in ("0", "0.0")
    return Turn(role, _read_content(message, what, required=role != "system"), learned)


def _read_turn(
    message: Mapping[str, object], what: str, read_exactly: Callable[[], Any], *, is_lossy: bool
) -> Turn:
    """`read_exactly` returns the message with its own keys and numbers, which `message` lacks.

    With `is_lossy`, read as 0.5.0 did, which overlooked some keys.
    """
    _check_format(message)
    speaker = _read_speaker(message, what)
    role = _SPEAKERS.get(speaker) or _NEWER_SPEAKERS.get(speaker)
    if role is None:
        raise UnusableRecord(f"the role of {what} is not system, user, assistant or tool")
    ignored = _list_unknown_keys(message) if is_lossy else _list_unread_keys(message, speaker, role)
    turn = Turn(role, "", ignored=tuple(ignored))

    def read(key: str) -> str:
        return read_text(message.get(key), f"the {key} of {what}", required=False)

    if role == "tool":
        content = _read_content(message, what, required=False)
        return replace(turn, content=content, call_id=read("tool call id"), name=read("name"))
    if role != "assistant":
        return replace(turn, content=_read_content(message, what, required=role == "user"))
    if speaker == "function_call":  # ShareGPT has the call in place of the text.
        found = _parse(_read_content(message, what), what)
        content, (calls, unread) = "", _read_calls(found, what, is_lossy=is_lossy)
    else:
        found = _find_calls(message, what, read_exactly, is_lossy=is_lossy)
        calls, unread = _read_calls(found, what, is_lossy=is_lossy)
        content = _read_content(message, what, required=not calls)
    reasoning = next(filter(None, map(read, _REASONING)), "")
    learned, unclear = _read_marks(message)
    turn = replace(turn, learned=learned, ignored=(*turn.ignored, *unclear, *unread))
    return replace(turn, content=content, reasoning=reasoning, calls=calls)


def _list_unread(
    members: Mapping[str, object], read: Collection[str], *synonyms: Sequence[str]
) -> Iterator[str]:
    """The keys of an object whose content is lost. Parquet gives it others' keys too, as None.

    Args:
        read: The keys that are read, or that say nothing about the conversation.
        synonyms: Groups of keys, of which only the first one with a value is read.
    """
    kept = set(read)
    for group in synonyms:
        first = next((members[key] for key in group if not is_empty(members.get(key))), None)
        kept.update(key for key in group if members.get(key) == first)
    for key, value in members.items():
        contents = value.values() if isinstance(value, dict) else [value]
        if key not in kept and not all(map(is_empty, contents)):
            yield key


def _list_unread_keys(message: Mapping[str, object], speaker: str, role: str) -> Iterator[str]:
    """Those of a message and of its parts."""
    read = (*_MESSAGE_KEYS, *_RESULT_KEYS) if role == "tool" else _MESSAGE_KEYS
    synonyms: list[Sequence[str]] = [_CONTENT]
    if role == "assistant":
        synonyms += [_REASONING] if speaker == "function_call" else [_REASONING, _CALLS]
    yield from _list_unread(message, read, *synonyms)
    for part in _list_parts(message.get("content") or message.get("value")):
        yield from _list_unread(part, ["type"], _PART_TEXT)


def _list_unknown_keys(message: Mapping[str, object]) -> Iterator[str]:
    """The keys that 0.5.0 noted, which also decided whether an answer repeats its prompt."""
    known = (*_MESSAGE_KEYS, *_RESULT_KEYS, *_CONTENT, *_REASONING, *_CALLS)
    parts = [(part, ("type", *_PART_TEXT)) for part in _list_parts(message.get("content"))]
    for members, read in [(message, known), *parts]:
        yield from (key for key in members if key not in read and not is_empty(members[key]))


def _list_parts(content: object) -> list[dict[str, object]]:
    return [part for part in content if isinstance(part, dict)] if isinstance(content, list) else []


def is_speaker(word: str, *, old: bool) -> bool:
    name = word.strip().lower()
    return name in _SPEAKERS or (not old and _NEWER_SPEAKERS.get(name) == "assistant")


def _check_format(message: Mapping[str, object]) -> None:
    if message.get("parts") and not message.get("content"):
        raise refuse_format(GEMINI)
    parts = message.get("content")
    for part in parts if isinstance(parts, list) else ():
        is_untyped = isinstance(part, dict) and not part.get("type")
        if is_untyped and part.keys() & {"text", "tooluse", "toolresult"}:
            raise refuse_format(BEDROCK)


def _read_speaker(message: Mapping[str, object], what: str) -> str:
    if not message.keys() & {"role", "from"}:
        raise UnusableRecord(f"{what} has no key role")
    speaker = read_text(message.get("role") or message.get("from"), f"the role of {what}")
    return speaker.strip().lower()


def _read_content(message: Mapping[str, object], what: str, *, required: bool = True) -> str:
    content = message.get("content") or message.get("value")
    if isinstance(content, list):
        if not all(isinstance(part, dict) and part.get("type") == "text" for part in content):
            raise UnusableRecord(f"{what} has parts that are not text")
        content = "".join(read_text(p.get("text") or p.get("value"), what) for p in content)
    return read_text(content, what, required=required)


def _read_marks(message: Mapping[str, object]) -> tuple[bool, list[str]]:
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


def _find_calls(
    message: Mapping[str, object], what: str, read_exactly: Callable[[], Any], *, is_lossy: bool
) -> object:
    """A message's calls, whose arguments are spelled as in the file."""
    key = next((key for key in _CALLS if not is_empty(message.get(key))), None)
    if key is None:
        return []
    found = message[key]
    if isinstance(found, str):
        return _parse(found, what)
    for _, function in _list_functions(found, what, is_lossy=is_lossy):
        if not isinstance(_find_arguments(function, is_lossy=is_lossy), str):
            return _fold_keys(read_exactly())[key]
    return found


def _list_functions(
    calls: object, what: str, *, is_lossy: bool
) -> Iterator[tuple[dict[str, object], dict[str, object]]]:
    """Each call and its function, which is the call itself in formats that do not wrap it."""

    def read_object(value: object) -> dict[str, object]:
        if not isinstance(value, dict):
            raise UnusableRecord(f"{what} has a tool call that is not an object")
        return value if is_lossy else _drop_empty_arguments(_fold_keys(value))

    for call in map(read_object, calls if isinstance(calls, list) else [calls]):
        yield call, read_object(call["function"]) if call.get("function") else call


def _fold_keys(members: Mapping[str, object]) -> dict[str, object]:
    return {normalize_name(key): value for key, value in members.items()}


def _drop_empty_arguments(members: dict[str, object]) -> dict[str, object]:
    """Some converters write an empty `arguments` beside the key that has them."""
    empty = [key for key in _ARGUMENTS if members.get(key) in ({}, "{}")]
    if all(key in empty or is_empty(members.get(key)) for key in _ARGUMENTS):
        return members
    return {key: value for key, value in members.items() if key not in empty}


def _find_arguments(function: Mapping[str, object], *, is_lossy: bool) -> object:
    if is_lossy:
        return function.get("arguments")
    found = (function[key] for key in _ARGUMENTS if not is_empty(function.get(key)))
    return next(found, function.get("arguments"))


def _read_calls(value: object, what: str, *, is_lossy: bool) -> tuple[tuple[Call, ...], list[str]]:
    """The calls, and those of their keys that are not read."""
    calls, ignored = [], []
    for call, function in _list_functions(value, what, is_lossy=is_lossy):
        arguments = _find_arguments(function, is_lossy=is_lossy)
        unread = [] if is_lossy else _list_unread_in_call(call, function)
        if unread and is_empty(arguments):
            raise UnusableRecord(
                f"a tool call of {what} has no arguments, but an unknown key that may hold them; "
                "put them under the key arguments"
            )
        arguments = arguments or {}
        if isinstance(arguments, str):
            arguments = _parse(arguments, f"a tool call of {what}")
        if not isinstance(arguments, dict):
            raise UnusableRecord(f"the arguments of a tool call of {what} are not an object")
        name = read_text(function.get("name"), f"the name in a tool call of {what}")
        call_id = "" if call.get("id") is None else str(call["id"])
        calls.append(Call(name, _dump(arguments, what), read_text(call_id, what, required=False)))
        ignored += unread
    return tuple(calls), ignored


def _list_unread_in_call(call: Mapping[str, object], function: Mapping[str, object]) -> list[str]:
    unread = list(_list_unread(function, (*_CALL_KEYS, "name"), _ARGUMENTS))
    if call is not function:
        unread += _list_unread(call, (*_CALL_KEYS, "function"))
    return unread


def _name_results(turns: Sequence[Turn]) -> list[Turn]:
    """Some templates need the name of the tool that answers, which OpenAI's format leaves out."""
    waiting: list[Call] = []
    named = []
    for turn in turns:
        if turn.role == "assistant":
            waiting = list(turn.calls)
        elif turn.role == "tool" and waiting:
            call = next((call for call in waiting if call.id == turn.call_id), waiting[0])
            waiting.remove(call)
            turn = replace(turn, name=turn.name or call.name)
        named.append(turn)
    return named


def _pick(read_list: Callable[[], Any], at: int) -> Any:
    return read_list()[at]


def _read_exact_json(value: object, what: str) -> Any:
    if isinstance(value, JsonValue):
        return _parse(value.find_text(), what)
    if isinstance(value, list | dict):  # Parquet gives an object the keys of all the others.
        raise UnusableRecord(f"{what} has tools or arguments as objects; store them as JSON text")
    return _parse(read_text(value, what), what)


def _parse(text: str, what: str) -> Any:
    try:
        return json.loads(text, strict=False)
    except (ValueError, RecursionError):
        raise UnusableRecord(f"{what} has JSON that is not valid") from None


def _dump(value: object, what: str) -> str:
    return read_text(json.dumps(value, ensure_ascii=False), what)
