"""Samples test records by their answers, which no prompt, template or base model changes."""

from collections import Counter
from collections.abc import Iterable

from blake3 import blake3


def select_answers(answers: Iterable[str], most: int | None) -> tuple[list[int], str]:
    """The positions of at most `most` answers, and a digest that identifies this sample.

    The records of an answer that recurs are told apart by their order.
    """
    seen, keys = Counter[bytes](), []
    for answer in answers:
        # Tokenizers and templates differ in the white space that they keep.
        text = _hash("".join(answer.split()).encode(errors="replace"))
        seen[text] += 1
        keys.append((_hash(text + seen[text].to_bytes(8)), text))
    chosen = sorted(range(len(keys)), key=keys.__getitem__)[:most]
    digest = blake3()
    for key, text in (keys[at] for at in chosen):
        # If a record with the same answer is missing, this may be another one.
        digest.update(key + seen[text].to_bytes(8))
    return sorted(chosen), digest.hexdigest()


def _hash(data: bytes) -> bytes:
    return blake3(data).digest(8)
