"""Words the worst passages for the owner of the records, who alone gets to read them."""

import textwrap
from collections.abc import Iterator, Mapping

from fedtrain.contract import Memorization
from fedtrain.participant.sample_answers import format_fields
from fedtrain.recipes.data import Split
from fedtrain.recipes.data.cache import split_record
from fedtrain.recipes.data.encoding import Tokenizer
from fedtrain.recipes.data.places import read_places
from fedtrain.recipes.sft.memorization.statistics import Comparison

_FEWEST, _MOST = 10, 200
"""The number of records that are shown even if nothing counts, and the most that are shown."""
_TOKENS_BEFORE = 24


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
    method = (
        f"The worst passages follow. One counts if it surprises the base model by more than "
        f"{limit:.0f} bits, which is well above any passage of a test record. Read the others "
        "too, because a name or a short number has fewer bits."
    )
    for paragraph in (*found.explain(), method):
        yield from (*textwrap.wrap(paragraph, 100), "")
    worst = sorted(records, key=lambda index: (-records[index].best, index))
    worst = worst[: min(max(_FEWEST, int(found.repeated)), _MOST)]
    places = read_places(split.stems, set(worst))
    for index in worst:
        rows, passages = split_record(split.records[index]), records[index].passages
        for passage in [one for one in passages if one.bits > limit] or passages[:1]:
            ids = rows[passage.row]["labels" if has_separate_answers else "input_ids"]
            before = ids[max(0, passage.start - _TOKENS_BEFORE) : passage.start]
            verdict = "counts" if passage.bits > limit else "does not count"
            fields = {
                "record": f"{places[index]}: {passage.bits:.0f} bits, {verdict}",
                "after": " ".join(tokenizer.decode(before, skip_special_tokens=True).split()),
                "repeats": tokenizer.decode(
                    ids[passage.start : passage.end], skip_special_tokens=True
                ),
            }
            yield from (*format_fields(fields), "")
