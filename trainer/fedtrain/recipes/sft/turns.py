"""A conversation, which is what a record of SFT is in every format unless it is a plain text."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Any

from fedtrain.recipes.data.images import Image

PLACEHOLDER = "<image>"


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
        images: One for each `PLACEHOLDER` in the content.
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
    images: tuple[Image, ...] = ()
    ignored: tuple[str, ...] = ()

    @property
    def is_plain(self) -> bool:
        return not (self.reasoning or self.calls or self.role == "tool")


Example = str | tuple[Turn, ...]  # a text, which is learned whole, or a conversation


def add_system_prompt(turns: tuple[Turn, ...], prompt: str | None) -> tuple[Turn, ...]:
    """Put `prompt` before a conversation that has no system message of its own."""
    if not prompt or not turns or turns[0].role == "system":
        return turns
    return (Turn("system", prompt, tools=turns[0].tools), *turns)


def list_images(turns: Iterable[Turn]) -> list[Image]:
    return [image for turn in turns for image in turn.images]


def write_parts(content: str) -> list[dict[str, str]]:
    """The content of a turn with images, as the typed parts that chat templates know."""
    parts = []
    for number, text in enumerate(content.split(PLACEHOLDER)):
        if number:
            parts.append({"type": "image"})
        if text:
            parts.append({"type": "text", "text": text})
    return parts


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
