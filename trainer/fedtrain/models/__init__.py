"""Reads and changes the tensors of a script's model by name, for any framework.

`weights`      defines `Weights`, the interface to describe, read and fill named tensors.
`choice`       chooses the class of `Weights` for a script's model.
`arrays`       reads and fills a model that is a mapping of numpy arrays.
`checkpoint`   reads and fills the tensors of a torch module.
`places`       finds the tensors of a torch module, and the names under which they are published.
`sharding`     reads and fills tensors of which each rank holds a part.
`peftmodel`    reads and fills the adapter of a PEFT model.
`frozen`       finds the base model's parameters below an adapter, and takes their fingerprint.
`changes`      notices if a round changes one of those parameters.
`vocabulary`   refuses rows of added tokens that the export would lack.
`adapters`     exchanges the factors of low-rank adapters (LoRA) as `spec.adapters` says.
`partial`      chooses the tensors that participants exchange, as `spec.exchange` says.
`prefixes`     renames tensors whose names differ from the global model's names by a prefix.
"""
