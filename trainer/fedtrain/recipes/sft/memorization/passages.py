"""Words the worst passages for the owner of the records, who alone gets to read them."""

import functools
import textwrap
from collections.abc import Iterator, Mapping, Sequence

from fedtrain.contract import Memorization
from fedtrain.participant.sample_answers import format_fields
from fedtrain.recipes.data import Split
from fedtrain.recipes.data.cache import split_record
from fedtrain.recipes.data.encoding import Tokenizer
from fedtrain.recipes.data.places import read_places
from fedtrain.recipes.sft.memorization.statistics import Comparison

_FEWEST, _MOST = 20, 500
"""The number of passages that are shown even if nothing counts, and the most that are shown."""
_MOST_PLACES, _TOKENS_BEFORE = 20, 24


def describe_passages(
    found: Memorization,
    records: Mapping[int, Comparison],
    limit: float,
    split: Split,
    tokenizer: Tokenizer,
    *,
    has_separate_answers: bool,
) -> Iterator[str]:
    """The lines of the owner's file. `records` are some of `split`, by their index."""
    decode = functools.partial(tokenizer.decode, skip_special_tokens=True)
    method = (
        f"The worst passages follow. One counts if it surprises the base model by more than "
        f"{limit:.0f} bits, which is well above any passage of a test record. Read the others "
        "too, because a name or a short number has fewer bits."
    )
    worst = sorted(records, key=lambda index: (-records[index].best, index))
    places = read_places(split.stems, set(worst))
    shown: dict[str, list[dict[str, str]]] = {}  # by the text of the passage
    for index in worst:
        rows, passages = split_record(split.records[index]), records[index].passages
        counted = [one for one in passages if one.bits > limit]
        for passage in counted or passages[:1]:
            ids = rows[passage.row]["labels" if has_separate_answers else "input_ids"]
            before = ids[max(0, passage.start - _TOKENS_BEFORE) : passage.start]
            text = decode(ids[passage.start : passage.end])
            verdict = "counts" if counted else "does not count"
            fields = {
                "record": f"{places[index]}: {passage.bits:.0f} bits, {verdict}",
                "after": " ".join(decode(before).split()),
                "repeats": text,
            }
            # One passage of many records must not push the others out.
            if text.strip() and (text in shown or len(shown) < (_MOST if counted else _FEWEST)):
                shown.setdefault(text, []).append(fields)

    paragraphs = found.explain()
    if shown:
        paragraphs.append(method)
    for paragraph in paragraphs:
        yield from (*textwrap.wrap(paragraph, 100), "")
    for first, *others in shown.values():
        if others:
            first["also in"] = _list_places(others)
        yield from (*format_fields(first), "")


def _list_places(passages: Sequence[Mapping[str, str]]) -> str:
    lines = [passage["record"] for passage in passages[:_MOST_PLACES]]
    if more := len(passages) - len(lines):
        lines.append(f"and {more} more")
    return "\n".join(lines)
