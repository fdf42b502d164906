"""Computes digests of tensor files, independently of the code that writes the files."""

import numpy as np

from fedtrain.files.digest import Digest, new_hash, tensor_tiles
from fedtrain.files.layout import numpy_dtype
from fedtrain.files.tensorfile import PIECE_BYTES, TensorFile, bytes_of


def digest_file(file: TensorFile, algorithm: str = "sha256") -> str:
    """The digest of all tensors of a file, which is read once, in pieces."""
    digest = Digest(algorithm)
    for info in file.tensors.values():
        step = PIECE_BYTES // numpy_dtype(info.dtype).itemsize
        buffer = np.empty(min(step, info.count), numpy_dtype(info.dtype))
        for index, start, stop in tensor_tiles(info):
            tile = new_hash(algorithm)
            for at in range(start, stop, step):
                piece = buffer[: min(step, stop - at)]
                file.read_into(info.name, at, piece)
                tile.update(bytes_of(piece))
            digest.update(info.name, info.dtype, info.shape, index, tile.digest())
    return digest.hexdigest()
