"""Keeps the sentences of a CoNLL document together, as the records of one person."""

import itertools
import json
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace

from blake3 import blake3

from fedtrain.contract import DataFacts, Note
from fedtrain.recipes.data.options import DataOptions
from fedtrain.recipes.data.record_types import Document, Record, UnusableRecord


@dataclass(frozen=True, slots=True)
class Sentence:
    """A record, its person's id, and the line at which its document starts, or 0 without one."""

    record: Record
    patient: str | None
    document: int


def assign_people(
    read: Callable[[], Iterable[Sentence]], file: str, notes: list[str], options: DataOptions
) -> Iterator[Record]:
    """Give each sentence without a person the first one of its document, or else the document.

    A second `read` runs one document ahead, because a document may be too long to keep in memory.
    """
    ahead = (_summarize(line, group) for line, group in _group(read()) if line)
    documents = unnamed = bare = joined = 0
    for line, sentences in _group(read()):
        patient, document = next(ahead) if line else (None, None)
        documents += bool(line)
        unnamed += bool(line) and patient is None
        for sentence in sentences:
            record = sentence.record
            if sentence.patient is not None or isinstance(record.values, UnusableRecord):
                yield record
            elif patient is not None:
                yield replace(record, values={**record.values, "patient": patient})
            elif options.counts_without_ids:
                bare, joined = bare + (not line), joined + (document is not None)
                yield replace(record, document=document)
            else:
                yield record
    if bare > 1:
        text = (
            f"warning: {bare} sentences count as different people in {file}; if anybody has two, "
            "put -DOCSTART- above each person's sentences"
        )
        notes.append(Note(text, DataFacts(sentences=bare), is_warning=True, is_about_people=True))
    if unnamed > 1 and options.counts_without_ids:
        text = (
            f"{unnamed} documents count as different people in {file}; if anybody has two, name "
            "each document's person in a comment such as `# patient = 17`"
        )
        notes.append(Note(text, DataFacts(documents=unnamed), is_about_people=True))
    if joined and documents == 1:  # Some tools write the marker once, above all texts.
        text = (
            f"{file} has a single document, whose {joined} sentences count as one person; if they "
            "are about several, put -DOCSTART- above each person's sentences"
        )
        notes.append(Note(text, is_about_people=True))


def _group(sentences: Iterable[Sentence]) -> Iterator[tuple[int, Iterator[Sentence]]]:
    return itertools.groupby(sentences, lambda sentence: sentence.document)


def _summarize(line: int, sentences: Iterable[Sentence]) -> tuple[str | None, Document | None]:
    """The first id in a document, and the document itself if it is more than a single record."""
    patient, digest, count = None, blake3(), 0
    for sentence in sentences:
        patient = sentence.patient if patient is None else patient
        if not isinstance(values := sentence.record.values, UnusableRecord):
            digest.update(json.dumps([values["tokens"], values["tags"]]).encode())
            count += 1
    return patient, Document(line, digest.hexdigest(16)) if count > 1 else None
