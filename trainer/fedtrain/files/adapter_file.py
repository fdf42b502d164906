"""Names the tensors in an adapter's file as PEFT and vLLM expect them."""

from fedtrain.compat import strip_fabric
from fedtrain.files.schema import Schema


def map_aliases(schema: Schema) -> dict[str, str]:
    """The stored name for each other name of a tied tensor. PEFT looks up all of them."""
    stored = {strip_fabric(spec.name) for spec in schema.tensors}
    aliases = {}
    for spec in schema.tensors:
        for alias in map(strip_fabric, spec.aliases):
            if alias not in stored:
                aliases[alias] = spec.name
    return aliases


def map_names(schema: Schema) -> dict[str, str]:
    """The stored name for each tensor of `ADAPTER_FILE`."""
    return {strip_fabric(spec.name): spec.name for spec in schema.tensors} | map_aliases(schema)
