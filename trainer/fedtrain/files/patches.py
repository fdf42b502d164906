"""The tensors of a patch, and the arithmetic that the aggregator and the sites must share.

A patch has the layout of an update: encoded parameters, plain buffers and integers, and no frozen
tensors. Unlike in an update, a buffer holds its new value rather than a difference.
"""

from collections.abc import Iterable, Mapping
from typing import Any

import numpy as np

from fedtrain.files import codecs
from fedtrain.files.layout import Array, TensorType
from fedtrain.files.schema import Schema, TensorSpec, describe_tensors


def create_patch_codec(document: Mapping[str, Any]) -> codecs.Codec:
    """The codec of a patch. Raises ValueError if it is unknown or cannot encode patches."""
    codec = codecs.create_codec(document)
    if codec is None or isinstance(codec, codecs.TopK):  # TopK's blocks may cross tiles
        raise ValueError(f"the codec {document['name']} cannot encode patches")
    return codec


def describe_patch(specs: Iterable[TensorSpec], codec: codecs.Codec) -> list[TensorType]:
    """List the tensors that a patch holds for the model tensors `specs`."""
    return describe_tensors(codecs.update_schema(Schema.from_specs(specs), codec).tensors)


def add_step(values: Array, codec: codecs.Codec, parts: tuple[Array, ...], out: Array) -> Array:
    """Write `values` plus the decoded step to `out`; this defines the next model's parameters.

    Decoding and adding are separate IEEE 754 operations in fp32, so every processor gives the same
    bits. Raises ValueError if no encoder produces `parts`.
    """
    np.add(values, codecs.to_fp32(codec.decode(parts, values.size)), out=out)
    return out
