"""PEFT finds every tensor of an adapter under the name that it looks for."""

from fedtrain.files import adapter_file
from fedtrain.files.schema import Schema, TensorSpec


def test_a_tied_tensor_is_listed_under_each_of_its_names():
    tied = TensorSpec(name="embed.weight", dtype="F32", shape=(2,), aliases=("head.weight",))
    assert adapter_file.map_names(Schema.from_specs([tied])) == {
        "embed.weight": "embed.weight",
        "head.weight": "embed.weight",
    }
