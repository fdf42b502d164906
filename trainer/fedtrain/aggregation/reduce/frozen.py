"""Copies frozen tensors from one global model to the next, since no update holds frozen tensors."""

from collections.abc import Sequence

import numpy as np

from fedtrain.aggregation.reduce.report_builder import ReportBuilder
from fedtrain.aggregation.shard_report import PassReport
from fedtrain.aggregation.storage.reader import GlobalModel
from fedtrain.aggregation.storage.tile_hashes import TileHasher
from fedtrain.files.layout import numpy_dtype
from fedtrain.files.schema import TensorSpec
from fedtrain.files.tensorfile import PIECE_BYTES, TensorWriter, bytes_of


def copy_frozen(
    specs: Sequence[TensorSpec], base: GlobalModel, model_file: TensorWriter
) -> PassReport:
    """Copy frozen tensors from the current global model to the next, and report their hashes."""
    findings = ReportBuilder(base.algorithm)
    for spec in specs:
        count, tiles = base.file.tensors[spec.name].count, TileHasher(base.algorithm)
        step = PIECE_BYTES // numpy_dtype(spec.dtype).itemsize
        for start in range(0, count, step):
            piece = np.empty(min(step, count - start), numpy_dtype(spec.dtype))
            base.read_into(spec.name, start, piece)
            tiles.update(bytes_of(piece))
            model_file.write(spec.name, start, piece)
        findings.add_hashes("base", spec.name, 0, tiles.finish())
    return findings.build()
