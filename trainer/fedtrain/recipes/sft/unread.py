"""Says what of a record's conversation the model does not get.

Whatever is not read gets a warning. Its name can be data, so the warning is one of the
`Encoded.owner_remarks`. A record is refused only if it would be learned wrongly without that part.
"""

import re
from collections.abc import Sequence

from fedtrain.recipes.data.column_report import MAX_NAME_LENGTH, quote_name
from fedtrain.recipes.data.record_types import UnusableRecord
from fedtrain.recipes.data.remedies import Caution
from fedtrain.recipes.sft.turns import Example

# These match the normal form of a name, in which `imageUrl` has become one word.
_MEDIA = re.compile(r"image|\b(img|picture|photo|video|audio)")
_TOOLS = re.compile(r"(?<!s)tool|\b(functions|function ?(call|def|list|schema|spec))")
_REASONING = re.compile(r"reasoning|thought|\b(think|rationale|cot\b|chat template kwargs)")
_REMEDIES = {
    _MEDIA: "images are read only with recipe.images, and video and audio never",
    _TOOLS: "tools are read from the column tools beside messages, if you name no columns",
    _REASONING: "reasoning is read from the key reasoning_content of an answer's message",
}
_PLACEHOLDER = re.compile(r"<\|?(image|img|video|audio)(_\w+| \d+)?\|?>")
_IMAGE = "<image>"
_QWEN_IMAGE = re.compile(r"Picture \d+: ?<img>")


def warn_of_unread(example: Example, columns: Sequence[str]) -> list[str]:
    """The warnings for a record whose unread `columns` have these normalized names."""
    warnings: list[str] = [
        Caution(
            f"has a conversation with the key {_quote(key)}, which is ignored; move what the "
            "model needs into the content, and if it marks a bad answer, use weight 0"
        )
        for key in _list_ignored_keys(example)
    ]
    for name in columns:
        remedy = next((text for kind, text in _REMEDIES.items() if kind.search(name)), None)
        if remedy:
            warnings.append(Caution(f"has the column {_quote(name)}, which is ignored; {remedy}"))
    return warnings


def warn_of_missing_tools(example: Example) -> list[str]:
    """For `Encoded.remarks`. Some data describes its tools in a prompt instead of a column."""
    if isinstance(example, str) or any(turn.tools for turn in example):
        return []
    prompts = [turn.content for turn in example if turn.role == "system"]
    names = (call.name for turn in example for call in turn.calls)
    if all(any(name in prompt for prompt in prompts) for name in names):
        return []
    problem = "calls a tool but offers none, whereas a server shows the tools to the model"
    return [Caution(f"{problem}; list them in a column tools")]


def check_placeholders(example: Example, columns: Sequence[str]) -> None:
    """Raise UnusableRecord if the model would learn to answer about media that it does not get.

    HTML has such tags too, so without a column or key for media, only the conventions of LLaVA and
    Qwen-VL count.
    """
    if isinstance(example, str):
        texts, questions = [example], []
    else:
        texts = [turn.content for turn in example]
        questions = [turn.content.strip() for turn in example if turn.role == "user"]
    if any(map(_MEDIA.search, [*columns, *_list_ignored_keys(example)])):
        has_placeholder = any(map(_PLACEHOLDER.search, texts))
    else:
        has_placeholder = any(one.startswith(_IMAGE) or one.endswith(_IMAGE) for one in questions)
        has_placeholder |= any(map(_QWEN_IMAGE.search, questions))
    if has_placeholder:
        raise UnusableRecord(
            "the record has a placeholder for an image, a video or audio; images are read only "
            "with recipe.images, and the others never"
        )


def _list_ignored_keys(example: Example) -> list[str]:
    if isinstance(example, str):
        return []
    return list(dict.fromkeys(key for turn in example for key in turn.ignored))


def _quote(name: str) -> str:
    return quote_name(name[:MAX_NAME_LENGTH])
