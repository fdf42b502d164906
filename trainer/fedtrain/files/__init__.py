"""Reads, checks and writes the files of a training, such as models, updates and manifests.

    `layout`       encodes and checks the header of a safetensors file.
    `tensorfile`   reads and writes a safetensors file.
    `modelfiles`   reads a model from one safetensors file, or from several with an index.
    `digest`       computes the digest of a model.
    `schema`       lists a model's tensors, and says how each is aggregated.
    `patterns`     chooses by name the tensors that participants exchange.
    `pairs`        finds the pairs of LoRA factors among a model's tensors.
    `codecs`       encodes updates in fewer bytes, and decodes them.
    `manifest`     reads and writes manifest.json, which describes a global model.
    `modeltexts`   reads the text files of a model, such as its config and tokenizer.
    `textchanges`  compares a script's text files with those of the global model.
    `adapterbase`  names the base model in an adapter's config.
    `subfolders`   lays out the files of a sentence-transformers model.
    `lfs`          recognises Git LFS pointers.
    `basemodel`    checks that all participants have the same frozen base model for adapters.
    `fingerprint`  describes that model's tensors, whatever dtype they were loaded in.
    `hubmodel`     downloads a base model from the Hugging Face Hub.
    `pagecache`    advises Linux which bytes of a file to keep in memory.
    `publication`  publishes a folder with all its files by one rename.

These modules use numpy, blake3 and the standard library only; a download needs huggingface_hub.
"""
