"""Reads, checks and writes a training's files: models, updates, schemas and manifests.

Participants and the aggregator both use this package, so it needs only numpy and blake3, plus
huggingface_hub for downloads. It treats every file as untrusted.
"""
