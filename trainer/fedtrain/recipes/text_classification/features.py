"""Computes a frozen encoder's features of each record once, and stores them beside its tokens."""

import os
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch.nn import functional

from fedtrain.common import file_status, locks
from fedtrain.common.silence import discard_output
from fedtrain.log import log
from fedtrain.privacy.dpsgd.model_snapshot import ModelSnapshot
from fedtrain.recipes.data import TokenDataset
from fedtrain.recipes.data.cache import write_durably
from fedtrain.recipes.training.architectures import find_obstacle
from fedtrain.recipes.training.batch_invariance import BatchInvariance
from fedtrain.recipes.training.batches import Batch, Record, count_tokens, pad_records, split_batch
from fedtrain.recipes.training.groups import Grouping, pad_group, plan_grouping
from fedtrain.recipes.training.heads import select_inputs
from fedtrain.recipes.training.loading import count_vocabulary
from fedtrain.supervisor.progress import tracker

_BATCH_TOKENS = {"cpu": 1024, "cuda": 16384}
_PADDING_PER_PASS = {"cpu": 64, "cuda": 1024}
"""The tokens of padding that take about as long as one more pass; an estimate for a GPU."""
_SORTED_TOGETHER = 1024


class FeatureExtractor:
    """Gives the normalized mean of an encoder's outputs over the tokens of a text.

    With `bf16`, the encoder computes in bfloat16, but the mean is still taken in float32.
    """

    def __init__(self, encoder: Any, tokenizer: Any, *, bf16: bool = False) -> None:
        self.bf16 = bf16
        self._encoder, self._tokenizer = encoder.eval().requires_grad_(False), tokenizer
        if torch.cuda.is_available():
            encoder.to(torch.device("cuda", int(os.environ.get("LOCAL_RANK", "0"))))
        self._grouping = Grouping()
        self._tokens = _BATCH_TOKENS[encoder.device.type]
        self.size: int = self.extract([{"input_ids": [0]}]).shape[1]

    def extract(self, records: Sequence[Record]) -> NDArray[np.float32]:
        order = sorted(range(len(records)), key=lambda at: count_tokens(records[at]), reverse=True)
        batch = pad_records(_keep_tokens(records[at]) for at in order)
        return self._encode_in_parts(batch)[np.argsort(order)]

    def _encode_in_parts(self, batch: Batch) -> NDArray[np.float32]:
        """Encode `batch`, in smaller parts from now on if the GPU is too small for one."""
        features = []
        waste = _PADDING_PER_PASS[self._encoder.device.type]
        for part in split_batch(batch, size=None, tokens=self._tokens, waste=waste):
            try:
                features.append(self._encode(part))
                continue
            except torch.OutOfMemoryError:
                if len(part["input_ids"]) == 1:
                    raise
            # Only here has the error let go of the failed pass's tensors.
            self._tokens = min(self._tokens, part["input_ids"].numel() // 2)
            features.append(self._encode_in_parts(part))
        return np.concatenate(features)

    def extract_apart(self, records: Sequence[Record]) -> NDArray[np.float32]:
        """Features that depend on no other record, and are NaN for a record whose pass fails.

        The coordinator chooses the model, which might mix the records of a batch, and must not
        learn from a failure that a record exists.
        """
        assert not self.bf16, "`BatchInvariance` keeps records apart only in float32"
        records = [_keep_tokens(record) for record in records]
        features = np.empty((len(records), self.size), np.float32)
        snapshot = ModelSnapshot(self._encoder, persistent=True)
        with discard_output():
            for positions, width in self._grouping.split(records):
                positions.sort(key=lambda at: count_tokens(records[at]), reverse=True)
                group = [records[at] for at in positions]
                features[positions] = self._try_pass(group, width, snapshot)
        return features

    def rehearse(self, length: int) -> None:
        """Make the most demanding passes of `extract_apart`, which then cannot fail on a record,
        and let short records share passes if the encoder can keep them apart."""
        self._run_pass([self._make_up(length)], None)
        grouping = plan_grouping(length)
        if grouping.widths and find_obstacle(self._encoder) is None:
            width = grouping.widths[-1]
            records = [self._make_up(width - 1)] * grouping.count_fitting(width)
            try:
                self._run_pass(records, width)
            except Exception as error:
                log(f"each text gets a pass of its own, because a larger one failed: {error!r}")
            else:
                self._grouping = grouping

    def _make_up(self, length: int) -> Record:
        return _keep_tokens({"input_ids": np.arange(length) % count_vocabulary(self._encoder)})

    def _try_pass(
        self, records: Sequence[Record], width: int | None, snapshot: ModelSnapshot
    ) -> NDArray[np.float32]:
        try:
            return self._run_pass(records, width)
        except Exception:
            if len(records) == 1:  # The trainer counts the record as failed, and tells its owner.
                return np.full((1, self.size), np.nan, np.float32)
        finally:
            snapshot.restore()
        return np.concatenate([self._try_pass([record], width, snapshot) for record in records])

    def _run_pass(self, records: Sequence[Record], width: int | None) -> NDArray[np.float32]:
        if width is None:
            return self.extract(records)
        with BatchInvariance():
            return self._encode(pad_group(records, width))

    @torch.no_grad()
    def _encode(self, batch: Batch) -> NDArray[np.float32]:
        on_device = {name: rows.to(self._encoder.device) for name, rows in batch.items()}
        inputs = select_inputs(on_device, self._tokenizer)
        dtype = torch.bfloat16 if self.bf16 else None
        with torch.autocast(self._encoder.device.type, dtype, enabled=self.bf16):
            states = self._encoder(**inputs)[0]
        outputs = states.float() * inputs["attention_mask"][..., None]
        return functional.normalize(outputs.sum(dim=1)).cpu().numpy()


def _keep_tokens(record: Record) -> Record:
    return {"input_ids": record["input_ids"], "labels": []}


class FeatureDataset:
    """The records with their `features`, which are as sensitive as the tokens and go with them.

    The file is named after the base model's `digest` and the encoder's precision, because the
    features depend on both.
    """

    def __init__(
        self, records: TokenDataset, extractor: FeatureExtractor, digest: str, *, private: bool
    ) -> None:
        self._records, stem = records, records.stem
        precision = "bfloat16" if extractor.bf16 else "float32"
        path = stem.with_suffix(f".{digest.rpartition(':')[2]}.{precision}.features")
        with locks.hold_lock(stem.with_suffix(".lock")):  # One rank computes, and the others wait.
            if not file_status.exists(path):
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
        yield extractor.extract_apart(chunk) if private else extractor.extract(chunk)
        tracker.report(start + len(chunk), len(records))


def _write(path: Path, pieces: Iterator[NDArray[np.float32]]) -> None:
    partial = path.with_suffix(".partial")
    with write_durably(partial) as file:
        file.writelines(piece.tobytes() for piece in pieces)
    partial.rename(path)
