"""Computes a frozen encoder's features of each record once, and stores them beside its tokens."""

import contextlib
import fcntl
import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch.nn import functional

from fedtrain.common.silence import discard_output
from fedtrain.recipes.data import TokenDataset
from fedtrain.recipes.training.batches import Record, count_tokens, pad_records, split_batch
from fedtrain.recipes.training.heads import select_inputs

_BATCH_TOKENS = {"cpu": 1024, "cuda": 16384}
_SORTED_TOGETHER = 1024


class FeatureExtractor:
    """Gives the normalized mean of an encoder's outputs over the tokens of a text."""

    def __init__(self, encoder: Any, tokenizer: Any) -> None:
        self._encoder, self._tokenizer = encoder.eval().requires_grad_(False), tokenizer
        if torch.cuda.is_available():
            encoder.to(torch.device("cuda", int(os.environ.get("LOCAL_RANK", "0"))))
        self.size: int = self.extract([{"input_ids": [0]}]).shape[1]

    @torch.no_grad()
    def extract(self, records: Sequence[Record]) -> NDArray[np.float32]:
        order = sorted(range(len(records)), key=lambda at: count_tokens(records[at]), reverse=True)
        batch = pad_records({"input_ids": records[at]["input_ids"], "labels": []} for at in order)
        device, parts = self._encoder.device, []
        for part in split_batch(batch, size=None, tokens=_BATCH_TOKENS[device.type]):
            inputs = select_inputs(
                {k: rows.to(device) for k, rows in part.items()}, self._tokenizer
            )
            outputs = self._encoder(**inputs)[0] * inputs["attention_mask"][..., None]
            parts.append(functional.normalize(outputs.sum(dim=1)).cpu().numpy())
        return np.concatenate(parts)[np.argsort(order)]

    def extract_alone(self, record: Record) -> NDArray[np.float32]:
        """The features from a pass that sees no other record, or NaN if the pass fails.

        The coordinator chooses the model, which might mix the records of a batch, and must not
        learn from a failure that a record exists.
        """
        try:
            with discard_output():
                return self.extract([record])
        except Exception:  # The trainer counts the record as failed, and tells its owner.
            return np.full((1, self.size), np.nan, np.float32)


class FeatureDataset:
    """The records with their `features`, which are as sensitive as the tokens and go with them.

    `digest` is the base model's. Features of another size would be read as those of other records.
    """

    def __init__(
        self, records: TokenDataset, extractor: FeatureExtractor, digest: str, *, private: bool
    ) -> None:
        self._records, stem = records, records.stem
        path = stem.with_suffix(f".{digest.rpartition(':')[2]}.features")
        with _lock(stem.with_suffix(".lock")):  # One rank computes, and the others wait for it.
            if not path.exists():
                _write(path, _extract_all(records, extractor, private=private))
        shape = len(records), extractor.size
        self._features = (
            np.asarray(np.memmap(path, np.float32, "r", shape=shape)) if records else ()
        )

    def list_patients(self) -> NDArray[np.int64]:
        return self._records.list_patients()

    def __len__(self) -> int:
        return len(self._records)

    def __getitem__(self, index: int) -> Record:
        return {**self._records[index], "features": self._features[index]}


def _extract_all(
    records: TokenDataset, extractor: FeatureExtractor, *, private: bool
) -> Iterator[NDArray[np.float32]]:
    for start in range(0, len(records), _SORTED_TOGETHER):
        chunk = [records[at] for at in range(start, min(start + _SORTED_TOGETHER, len(records)))]
        yield from map(extractor.extract_alone, chunk) if private else [extractor.extract(chunk)]


def _write(path: Path, pieces: Iterator[NDArray[np.float32]]) -> None:
    partial = path.with_suffix(".partial")
    with partial.open("wb") as file:
        file.writelines(piece.tobytes() for piece in pieces)
        file.flush()
        os.fsync(file.fileno())
    partial.rename(path)


@contextlib.contextmanager
def _lock(path: Path) -> Iterator[None]:
    with path.open("a") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield
