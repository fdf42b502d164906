"""Copies frozen tensors from one global model to the next, since no update holds frozen tensors."""

from collections.abc import Sequence

import numpy as np

from fedtrain.aggregation.pass_report import PassReport
from fedtrain.aggregation.reduce.report_builder import ReportBuilder
from fedtrain.aggregation.reduce.stream import OpenModel
from fedtrain.aggregation.storage.tile_hashes import TileHasher
from fedtrain.errors import TryAgain
from fedtrain.files.layout import TensorFileError, numpy_dtype
from fedtrain.files.schema import TensorSpec
from fedtrain.files.tensorfile import PIECE_BYTES, TensorWriter, bytes_of


def copy_frozen(
    specs: Sequence[TensorSpec], base: OpenModel, model_file: TensorWriter, algorithm: str
) -> PassReport:
    """Copy frozen tensors from the current global model to the next one; report their hashes.

    Raises TryAgain (BaseUnreadable) if the current model's file is damaged, and OSError if the
    exchange volume fails.
    """
    findings = ReportBuilder(algorithm)
    for spec in specs:
        count, tiles = base.tensors[spec.name].count, TileHasher(algorithm)
        step = PIECE_BYTES // numpy_dtype(spec.dtype).itemsize
        for start in range(0, count, step):
            piece = np.empty(min(step, count - start), numpy_dtype(spec.dtype))
            try:
                base.read_into(spec.name, start, piece)
            except TensorFileError as error:
                message = f"tensor {spec.name[:80]!a} of the base: {error}"
                raise TryAgain("BaseUnreadable", message) from error
            tiles.update(bytes_of(piece))
            model_file.write(spec.name, start, piece)
        findings.add_hashes("base", spec.name, 0, tiles.finish())
    return findings.build()
