"""Assigns a model's tensors to shards, and builds the index that says which file holds each."""

from collections.abc import Mapping

from fedtrain.aggregation.storage.strategy_state import describe_state
from fedtrain.contract import MODEL_FILE, SERVER_FILE
from fedtrain.files.layout import TensorInfo, plan
from fedtrain.files.lora_pairs import find_pairs
from fedtrain.files.modelfiles import INDEX_SUFFIX, index_text, shard_name
from fedtrain.files.schema import Schema, TensorSpec, describe_tensors


def assign_tensors(schema: Schema, shards: int, index: int) -> tuple[TensorSpec, ...]:
    """Return the tensors of shard `index`, such that all shards get about the same number of bytes.

    The largest remaining tensor goes to the shard with the fewest bytes (Graham 1969, "LPT": at
    most 4/3 of the best balance), then with the fewest tensors, then with the lowest index. Tensors
    and pairs of LoRA factors are never split, so the last shards may get nothing.
    """
    if shards == 1:
        return schema.tensors
    first = {pair.b.name: pair.a.name for pair in find_pairs(schema)}
    sizes: dict[str, int] = {}
    for info in schema.layout():
        name = first.get(info.name, info.name)
        sizes[name] = sizes.get(name, 0) + info.nbytes
    loads = [(0, 0, number) for number in range(shards)]
    mine: set[str] = set()
    for name in sorted(sizes, key=lambda name: (-sizes[name], name)):
        nbytes, count, number = min(loads)
        loads[number] = nbytes + sizes[name], count + 1, number
        if number == index:
            mine.add(name)
    return tuple(s for s in schema.tensors if first.get(s.name, s.name) in mine)


def build_indexes(schema: Schema, slots: Mapping[str, float], shards: int) -> dict[str, str]:
    """Return the Hugging Face index files of a sharded model and its state, by file name."""
    if shards == 1:
        return {}
    files: dict[str, dict[str, tuple[TensorInfo, ...]]] = {}
    for index in range(shards):
        specs = assign_tensors(schema, shards, index)
        both = {MODEL_FILE: describe_tensors(specs), SERVER_FILE: describe_state(slots, specs)}
        for file, tensors in both.items():
            if tensors:
                files.setdefault(file, {})[shard_name(index, shards, file)] = plan(tensors)
    return {file + INDEX_SUFFIX: index_text(layouts) for file, layouts in files.items()}
