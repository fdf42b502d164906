"""Calls a tokenizer's Rust backend directly, because Transformers' wrapper takes longer than the
backend does on a short text."""

import functools

from fedtrain import compat
from fedtrain.recipes.data.encoding import Tokenizer


def encode_text(tokenizer: Tokenizer, text: str, *, add_special_tokens: bool) -> list[int] | None:
    """The tokens of a whole text, or None if the caller must ask the tokenizer itself."""
    kind: type = type(tokenizer)
    if not _only_calls_backend(kind):
        return None
    backend = tokenizer.backend_tokenizer
    # Each call of the tokenizer leaves its settings in the backend, so the caller's resets them.
    if backend.truncation is not None or backend.padding is not None:
        return None
    if backend.encode_special_tokens != tokenizer.split_special_tokens:
        return None
    # Unlike `encode`, this computes no offsets.
    (encoded,) = backend.encode_batch_fast([text], add_special_tokens=add_special_tokens)
    ids: list[int] = encoded.ids
    return ids


@functools.cache
def _only_calls_backend(kind: type) -> bool:
    """Whether a class of tokenizers overrides no step between a call and its backend."""
    if not hasattr(kind, "backend_tokenizer") or hasattr(kind, compat.SWITCH_TO_INPUT):
        return False
    modules = (getattr(getattr(kind, name, None), "__module__", "") for name in compat.ENCODE_STEPS)
    return all(module.startswith("transformers.tokenization_utils_") for module in modules)
