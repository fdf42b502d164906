"""The errors that keep a result from being published."""

import contextlib
import errno
from collections.abc import Iterator

import numpy as np

from fedtrain.errors import DataError, ExchangeError, TryAgain, is_disk_full
from fedtrain.files.layout import Array
from fedtrain.files.schema import TensorSpec


def check_finite(spec: TensorSpec, tile: Array) -> Array:
    if spec.kind != "integer" and not np.isfinite(tile).all():
        raise DataError(
            "NotFinite",
            f"tensor {spec.name!r} holds NaN or infinite values; lower the learning rate, or check "
            "the data",
        )
    return tile


@contextlib.contextmanager
def exchange_errors() -> Iterator[None]:
    """Turn an OSError of the exchange volume into an ExchangeError or TryAgain with a reason."""
    try:
        yield
    except OSError as error:
        message = f"cannot publish: {error}"
        if is_disk_full(error):
            raise ExchangeError("ExchangeFull", message) from error
        if error.errno in (errno.EACCES, errno.EPERM, errno.EROFS):
            raise ExchangeError("ExchangeNotWritable", message) from error
        raise TryAgain("ExchangeFailed", message) from error
