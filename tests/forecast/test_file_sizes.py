"""The operator's forecast of file sizes agrees with the files that the SDK writes."""

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from fedoperator.api.aggregation import Compression
from fedoperator.api.strategy import NAMES, StrategySpec
from fedoperator.api.training import TrainingSpec
from fedoperator.forecast import file_sizes
from fedoperator.forecast.file_sizes import ModelSize, Tensor
from fedtrain import strategies
from fedtrain.aggregation.reduce.step_encoder import REMAINDER
from fedtrain.aggregation.storage.strategy_state import describe_state
from fedtrain.files import codecs
from fedtrain.files.layout import plan
from fedtrain.files.schema import Schema, TensorSpec
from fedtrain.files.tensorfile import encode_header
from tests.support.rounds.simulator import a_spec

KINDS = {"F32": st.sampled_from(["parameter", "buffer", "frozen"]), "I64": st.just("integer")}
TENSORS = st.sampled_from(["F32", "F32", "I64"]).flatmap(
    lambda dtype: st.tuples(
        st.just(dtype), st.lists(st.integers(0, 90), max_size=3).map(tuple), KINDS[dtype]
    )
)
COMPRESSIONS = [
    None,
    {"codec": "BFloat16"},
    {"codec": "Int8", "block": 64},
    {"codec": "Int4", "download": "Int2"},
    {"codec": "Int2", "download": "Int8"},
    {"download": "BFloat16"},
    {"codec": "TopK", "fraction": 0.03, "block": 1024},
]


def spec_of(**changes: Any) -> TrainingSpec:
    return TrainingSpec.model_validate(a_spec(**changes))


def written(tensors: Any) -> int:
    """Bytes of the file that the SDK writes for tensors, given as (name, dtype, shape)."""
    layout = plan(tensors)
    header = encode_header(layout, {"format": "pt"})
    return len(header) + max((info.end for info in layout), default=0)


@settings(max_examples=60, deadline=None)
@given(
    found=st.lists(TENSORS, min_size=1, max_size=6),
    compression=st.sampled_from(COMPRESSIONS),
    strategy=st.sampled_from(NAMES),
)
def test_files_are_as_large_as_the_sdk_makes_them(
    found: list[Any], compression: dict[str, Any] | None, strategy: str
) -> None:
    named = [(f"layer.{n:02d}.weight", *rest) for n, rest in enumerate(found)]
    model = ModelSize(tuple(Tensor(*one) for one in named))
    schema = Schema.from_specs(TensorSpec(name=n, dtype=d, shape=s, kind=k) for n, d, s, k in named)
    spec = spec_of().model_copy(
        update={
            "strategy": StrategySpec.model_validate({"name": strategy}),
            "compression": None if compression is None else Compression(**compression),
        }
    )
    whole = [(t.name, t.dtype, t.shape) for t in schema.tensors]
    assert file_sizes.file_bytes(model.tensors) == written(whole)
    assert file_sizes.schema_bytes(model) == len(schema.to_json())
    own = codecs.create_codec(spec.upload_codec)
    parts = [(t.name, t.dtype, t.shape) for t in codecs.update_schema(schema, own).tensors]
    assert file_sizes.update_bytes(model, spec, spec.participants[0]) == written(parts)
    made = strategies.create_strategy(spec.strategy.to_task())
    slots = made.slots
    if spec.download_codec is not None:
        slots = {**slots, REMAINDER: 0.0}
        patch = codecs.update_schema(schema, codecs.create_codec(spec.download_codec))
        parts = [(t.name, t.dtype, t.shape) for t in patch.tensors]
        assert file_sizes.patch_bytes(model, spec) == written(parts)
    in_file = written(describe_state(slots, schema.tensors)) if slots else 0
    assert file_sizes.state_bytes(model, spec, 1) == in_file, (
        f"check {strategy} in contract.STRATEGIES"
    )


@pytest.mark.parametrize(
    "document",
    [
        {},
        {"a": 1},
        {"a": {"dtype": "F8", "shape": [1]}},
        {"a": {"dtype": "U32", "shape": [1]}},  # fedtrain cannot import tensors of type U32
    ],
)
def test_an_invalid_header_is_refused_or_empty(document: dict[str, Any]) -> None:
    if not document:
        assert file_sizes.from_header(document, spec_of()).tensors == ()
        return
    with pytest.raises(ValueError, match="a: "):
        file_sizes.from_header(document, spec_of())


def test_a_checkpoint_is_published_in_fp32_without_the_local_layers() -> None:
    exchange = {"claimName": "x", "exclude": ["head.*"]}
    header = {
        "__metadata__": {"format": "pt"},
        "body": {"dtype": "BF16", "shape": [10, 10], "data_offsets": [0, 200]},
        "head.bias": {"dtype": "F32", "shape": [10], "data_offsets": [200, 240]},
        "bn.running_mean": {"dtype": "F32", "shape": [10], "data_offsets": [240, 280]},
    }
    model = file_sizes.from_header(header, spec_of(exchange=exchange))
    assert [(t.name, t.dtype, t.kind) for t in model.tensors] == [
        ("bn.running_mean", "F32", "buffer"),
        ("body", "F32", "parameter"),
    ]
