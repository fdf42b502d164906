"""Words the worst passages for the owner of the records, who alone gets to read them."""

import functools
import itertools
import textwrap
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import NamedTuple

import numpy as np

from fedtrain.contract import Memorization
from fedtrain.participant.sample_answers import format_fields
from fedtrain.recipes.data import Split
from fedtrain.recipes.data.cache import split_record
from fedtrain.recipes.data.encoding import Tokenizer
from fedtrain.recipes.data.places import read_places
from fedtrain.recipes.sft.memorization.shared_text import (
    FEWEST_RECORDS,
    RUN_TOKENS,
    SharedStretches,
    hash_runs,
)
from fedtrain.recipes.sft.memorization.statistics import Comparison, Limits, Passage

_MOST_COUNTED, _MOST_UNCOUNTED, _MOST_SHARED = 500, 20, 10
"""Each kind of passage has places of its own, so that long ones leave room for short secrets."""
_MOST_PLACES, _TOKENS_BEFORE = 20, 24
_EDGE_TOKENS = 5
"""The ends of shared text are quoted, because they may be a number's label and first digits."""

Decode = Callable[[list[int]], str]
Pieces = list[tuple[list[int], bool]]
"""The consecutive pieces of a passage, and whether each is shared text that may be shortened."""


class Evidence(NamedTuple):
    """The sampled training records by their index, and what they are judged by."""

    records: Mapping[int, Comparison]
    limits: Limits
    shared: SharedStretches


def describe_result(found: Memorization, total: int, left_out: int) -> Iterator[str]:
    """The first lines of the owner's file. `left_out` sampled records were not trained on yet."""
    for paragraph in found.explain(total):
        yield from _wrap(paragraph)
    if left_out:
        yield from _wrap(
            "Apart from duplicated ones, a round checks only records that have already been "
            f"trained on, so this one leaves out {left_out:,} of the sample. An early model may "
            "have a lower count for that reason alone."
        )


def describe_passages(
    evidence: Evidence, split: Split, tokenizer: Tokenizer, *, has_separate_answers: bool
) -> Iterator[str]:
    """The rest of the owner's file, about some records of `split`."""
    decode = functools.partial(tokenizer.decode, skip_special_tokens=True)
    column = "labels" if has_separate_answers else "input_ids"
    rows = {
        index: [row[column] for row in split_record(split.records[index])]
        for index in evidence.records
    }
    places, limits = read_places(split.stems, set(rows)), evidence.limits
    shown: dict[str, list[dict[str, str]]] = {}  # by the text of the passage
    listed: set[tuple[int, Passage]] = set()
    for is_counted, ranked in _rank_passages(evidence):
        most = len(shown) + (_MOST_COUNTED if is_counted else _MOST_UNCOUNTED)
        for index, passage in ranked:
            ids = rows[index][passage.row]
            text = _quote_passage(ids, passage, evidence, decode)
            # One passage of many records must not push the others out.
            has_room = text in shown or len(shown) < most
            if not text.strip() or not has_room or (index, passage) in listed:
                continue
            listed.add((index, passage))
            before = ids[max(0, passage.start - _TOKENS_BEFORE) : passage.start]
            verdict = "counts" if is_counted else "does not count"
            fields = {
                "record": f"{places[index]}: {_format_bits(passage)}, {verdict}",
                "after": " ".join(decode(before).split()),
                "repeats": text,
            }
            shown.setdefault(text, []).append(fields)

    if shown:
        yield from _wrap(
            "The worst passages follow. One counts if it surprises the base model by more than "
            f"{limits.bits:.0f} bits without the text that test records share, or by more than "
            f"{limits.whole_bits:.0f} with it, which is above any passage of a test record. "
            "Read the others too, because a name, a short number or a list of common terms often "
            "has fewer bits."
        )
    for first, *others in shown.values():
        if others:
            first["also in"] = _list_places(others)
        yield from (*format_fields(first), "")
    shared: Counter[tuple[int, ...]] = Counter()
    for index, record in evidence.records.items():
        for passage in record.passages:
            pieces = _split_passage(rows[index][passage.row], passage, evidence.shared)
            shared.update(tuple(piece) for piece, is_shared in pieces if is_shared)
    if shared:
        yield from _describe_shared(shared, decode)


def _rank_passages(evidence: Evidence) -> Iterator[tuple[bool, list[tuple[int, Passage]]]]:
    """Each kind of passage: whether it counts, and its records and passages, the worst first."""
    counted, own, with_shared = [], [], []
    for index, record in sorted(evidence.records.items()):
        if passages := evidence.limits.list_counted(record):
            counted += [(index, passage) for passage in passages]
        elif record.passages:
            if record.best:
                own.append((index, record.passages[0]))
            whole = max(record.passages, key=lambda passage: passage.whole_bits)
            if any(whole.is_shared):
                with_shared.append((index, whole))
    yield True, sorted(counted, key=lambda one: (-one[1].bits, -one[1].whole_bits))
    yield False, sorted(own, key=lambda one: -one[1].bits)
    yield False, sorted(with_shared, key=lambda one: -one[1].whole_bits)


def _format_bits(passage: Passage) -> str:
    if any(passage.is_shared):
        return f"{passage.bits:.0f} bits ({passage.whole_bits:.0f} with shared text)"
    return f"{passage.bits:.0f} bits"


def _split_passage(ids: Sequence[int], passage: Passage, shared: SharedStretches) -> Pieces:
    start, pieces = passage.start, []
    for is_marked, marks in itertools.groupby(passage.is_shared):
        piece = list(ids[start : start + len(list(marks))])
        pieces.append((piece, is_marked and len(piece) >= RUN_TOKENS and piece in shared))
        start += len(piece)
    return pieces


def _quote_passage(ids: Sequence[int], passage: Passage, evidence: Evidence, decode: Decode) -> str:
    """The text of a passage without the middle of any shared text, or "" if that is all it has."""
    tokens, limits = list(ids[passage.start : passage.end]), evidence.limits
    if passage.bits <= limits.bits and passage.whole_bits > limits.whole_bits:
        return decode(tokens)  # It counts only with its shared text, so that is the evidence.
    if all(passage.is_shared) and tokens in evidence.shared:
        return ""
    parts: list[list[int]] = [[]]
    for piece, is_shared in _split_passage(ids, passage, evidence.shared):
        if is_shared:
            parts[-1] += piece[:_EDGE_TOKENS]
            parts.append(piece[-_EDGE_TOKENS:])
        else:
            parts[-1] += piece
    return " [...] ".join(map(decode, parts))


def _describe_shared(pieces: Counter[tuple[int, ...]], decode: Decode) -> Iterator[str]:
    """Quote shared text once, because only the owner can tell a template from a copied note."""
    yield from _wrap(
        f"The model also repeats text that at least {FEWEST_RECORDS} test records share, such as "
        "the following. It seldom counts, and [...] stands for it in a passage. If it is about "
        "a person, the count is too low, so keep each person's records either in the training "
        "files or in the test files."
    )
    texts: list[str] = []
    quoted: set[int] = set()
    for piece, _ in pieces.most_common():
        runs = set(hash_runs(np.array(piece)).tolist())
        is_mostly_new = 2 * len(runs - quoted) > len(runs)
        if is_mostly_new and len(texts) < _MOST_SHARED:
            texts.append(decode(list(piece)))
            quoted |= runs
    for text in texts:
        yield from (*format_fields({"shared": text}), "")


def _wrap(paragraph: str) -> list[str]:
    return [*textwrap.wrap(paragraph, 100), ""]


def _list_places(passages: Sequence[Mapping[str, str]]) -> str:
    lines = [passage["record"] for passage in passages[:_MOST_PLACES]]
    if more := len(passages) - len(lines):
        lines.append(f"and {more} more")
    return "\n".join(lines)
