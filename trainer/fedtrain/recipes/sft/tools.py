"""Reads the tools that a record offers, and the calls in its messages."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import Any

from fedtrain.recipes.data.record_types import UnusableRecord
from fedtrain.recipes.data.values import read_text
from fedtrain.recipes.sft.members import (
    Members,
    dump_json,
    fold_keys,
    is_empty,
    list_unread,
    parse_exactly,
    read_exact_json,
)
from fedtrain.recipes.sft.turns import Call, Turn

CALLS = ("tool calls", "function call")
_ARGUMENTS = ("arguments", "args", "parameters")
_CALL_KEYS = ("id", "type", "index")


def read_tools(values: Members) -> str:
    """The JSON of a record's tools in OpenAI's format, or "" if it has none."""
    tools = _list_tools(values.get("tools"), "column tools")
    functions = _list_tools(values.get("functions"), "column functions")
    tools += [tool for tool in functions if tool not in tools]
    return dump_json(tools, "column tools") if tools else ""


def _list_tools(value: object, what: str) -> list[object]:
    if is_empty(value):
        return []
    tools = read_exact_json(value, what)
    if not isinstance(tools, list) or not all(isinstance(tool, dict) for tool in tools):
        raise UnusableRecord(f"{what} is not a list of tools")
    return [one if "function" in one else {"type": "function", "function": one} for one in tools]


class CallReader:
    """`what` names the message in errors. Each method raises UnusableRecord."""

    def find_calls(self, message: Members, what: str, read_exactly: Callable[[], Any]) -> object:
        """A message's calls, whose arguments are spelled as in the file.

        `read_exactly` returns the message with its own keys and numbers, which `message` lacks.
        """
        key = next((key for key in CALLS if not is_empty(message.get(key))), None)
        if key is None:
            return []
        calls = message[key]
        if isinstance(calls, str):
            return parse_exactly(calls, what)
        for _, function in self._list_functions(calls, what):
            if not isinstance(self.find_arguments(function), str):
                return fold_keys(read_exactly())[key]
        return calls

    def read_calls(self, value: object, what: str) -> tuple[tuple[Call, ...], list[str]]:
        """The calls, and those of their keys that are not read."""
        calls, ignored = [], []
        for call, function in self._list_functions(value, what):
            arguments, unread = self.find_arguments(function), self.list_unread(call, function)
            if unread and is_empty(arguments):
                raise UnusableRecord(
                    f"a tool call of {what} has no arguments, but an unknown key that may hold "
                    "them; put them under the key arguments"
                )
            arguments = arguments or {}
            if isinstance(arguments, str):
                arguments = parse_exactly(arguments, f"a tool call of {what}")
            if not isinstance(arguments, dict):
                raise UnusableRecord(f"the arguments of a tool call of {what} are not an object")
            name = read_text(function.get("name"), f"the name in a tool call of {what}")
            call_id = "" if call.get("id") is None else str(call["id"])
            calls.append(
                Call(name, dump_json(arguments, what), read_text(call_id, what, required=False))
            )
            ignored += unread
        return tuple(calls), ignored

    def normalize_keys(self, members: dict[str, object]) -> Members:
        """Some converters write an empty `arguments` beside the key that has them."""
        members = fold_keys(members)
        empty = [key for key in _ARGUMENTS if members.get(key) in ({}, "{}")]
        if all(key in empty or is_empty(members.get(key)) for key in _ARGUMENTS):
            return members
        return {key: value for key, value in members.items() if key not in empty}

    def find_arguments(self, function: Members) -> object:
        given = (function[key] for key in _ARGUMENTS if not is_empty(function.get(key)))
        return next(given, function.get("arguments"))

    def list_unread(self, call: Members, function: Members) -> list[str]:
        unread = list(list_unread(function, (*_CALL_KEYS, "name"), _ARGUMENTS))
        if call is not function:
            unread += list_unread(call, (*_CALL_KEYS, "function"))
        return unread

    def _list_functions(self, calls: object, what: str) -> Iterator[tuple[Members, Members]]:
        """Each call and its function, which is the call itself in formats that do not wrap it."""

        def read_object(value: object) -> Members:
            if not isinstance(value, dict):
                raise UnusableRecord(f"{what} has a tool call that is not an object")
            return self.normalize_keys(value)

        for call in map(read_object, calls if isinstance(calls, list) else [calls]):
            yield call, read_object(call["function"]) if call.get("function") else call


def name_results(turns: Sequence[Turn]) -> list[Turn]:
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
