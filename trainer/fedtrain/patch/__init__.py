"""Rebuilds a global model from an earlier one and a chain of patches, bit for bit.

With `spec.compression.download`, the aggregator defines each global model as the previous one plus
a decoded step, and publishes the encoded step as a patch. A site's agent fetches the patches
instead of the model, and runs `python -m fedtrain.patch` on them.
"""
