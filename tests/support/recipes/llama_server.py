"""Runs a real llama-server on the export of a tiny Llama model, with the command of its card.

llama.cpp's converter is not in its packages, so `write_gguf` takes its place.
"""

import contextlib
import json
import socket
import struct
import subprocess
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import transformers
from safetensors.numpy import load_file

from tests.support.recipes.serving import read_command

_TYPES = {int: (5, "<i"), float: (6, "<f"), bool: (7, "<?"), str: (8, ""), list: (9, "")}
_UNSIGNED, _NORMAL, _CONTROL, _ALIGNMENT = 4, 1, 3, 32
_NAMES = {
    "model.embed_tokens": "token_embd",
    "model.norm": "output_norm",
    "lm_head": "output",
    "model.layers": "blk",
    "input_layernorm": "attn_norm",
    "post_attention_layernorm": "ffn_norm",
    "self_attn.o_proj": "attn_output",
    **{f"self_attn.{part}_proj": f"attn_{part}" for part in "qkv"},
    **{f"mlp.{part}_proj": f"ffn_{part}" for part in ("gate", "up", "down")},
}


def write_gguf(export: Path) -> None:
    """Only the tokenizer and the template are faithful: the rows for RoPE keep their order."""
    metadata, tensors = _describe(export), load_file(export / "model.safetensors")
    header = b"GGUF" + struct.pack("<IQQ", 3, len(tensors), len(metadata))
    for key, value in metadata.items():
        kind = _UNSIGNED if type(value) is int else _TYPES[type(value)][0]
        header += _pack(key) + struct.pack("<I", kind) + _pack(value)
    data = b""
    for name, tensor in tensors.items():
        renamed = name
        for old, new in _NAMES.items():
            renamed = renamed.replace(old, new)
        layout = tensor.ndim, *reversed(tensor.shape), 0, len(data)  # 0 is float32
        header += _pack(renamed) + struct.pack(f"<I{tensor.ndim}QIQ", *layout)
        data += _align(tensor.tobytes())
    (export / "model.gguf").write_bytes(_align(header) + data)


@contextlib.contextmanager
def serve(export: Path) -> Iterator[str]:
    """Start the card's command on loopback, and yield its URL."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    command = [*read_command(export, "llama-server"), "--host", "127.0.0.1", "--port", str(port)]
    command += ["--threads", "1", "--verbose"]  # so that a reply includes its prompt
    log, url = export / "server.log", f"http://127.0.0.1:{port}"
    with (
        log.open("w") as file,
        subprocess.Popen(command, cwd=export, stdout=file, stderr=file) as server,
    ):
        try:
            deadline = time.monotonic() + 60
            while not _is_ready(url):
                assert server.poll() is None, log.read_text()[-2000:]
                assert time.monotonic() < deadline, log.read_text()[-2000:]
                time.sleep(0.1)
            yield url
        finally:
            server.kill()


def ask(url: str, **request) -> dict:
    """The reply to a chat request, with the evaluated prompt under `__verbose`."""
    body = json.dumps({"verbose": True, **request}).encode()
    with urllib.request.urlopen(f"{url}/v1/chat/completions", body, timeout=60) as reply:
        return json.load(reply)


def _is_ready(url: str) -> bool:
    try:
        urllib.request.urlopen(f"{url}/health", timeout=5).close()
    except urllib.error.HTTPError as loading:
        loading.close()
        return False
    except OSError:
        return False
    return True


def _describe(export: Path) -> dict[str, object]:
    config = transformers.AutoConfig.from_pretrained(export)
    tokenizer = transformers.AutoTokenizer.from_pretrained(export)
    numbers, added = range(len(tokenizer)), tokenizer.added_tokens_decoder
    merges = json.loads((export / "tokenizer.json").read_text())["model"]["merges"]
    metadata = {
        "general.architecture": "llama",
        "llama.context_length": 4096,
        "llama.embedding_length": config.hidden_size,
        "llama.block_count": config.num_hidden_layers,
        "llama.feed_forward_length": config.intermediate_size,
        "llama.attention.head_count": config.num_attention_heads,
        "llama.attention.head_count_kv": config.num_key_value_heads,
        "llama.attention.layer_norm_rms_epsilon": config.rms_norm_eps,
        "tokenizer.ggml.model": "gpt2",
        "tokenizer.ggml.pre": "gpt-2",
        "tokenizer.ggml.tokens": tokenizer.convert_ids_to_tokens(list(numbers)),
        "tokenizer.ggml.token_type": [_CONTROL if n in added else _NORMAL for n in numbers],
        "tokenizer.ggml.merges": [" ".join(pair) for pair in merges],
        "tokenizer.ggml.bos_token_id": tokenizer.bos_token_id,
        "tokenizer.ggml.eos_token_id": tokenizer.eos_token_id,
        "tokenizer.ggml.add_bos_token": tokenizer.encode("a")[0] == tokenizer.bos_token_id,
        "tokenizer.chat_template": tokenizer.chat_template,
    }
    return {key: value for key, value in metadata.items() if value is not None}


def _pack(value) -> bytes:
    if isinstance(value, str):
        return struct.pack("<Q", len(value.encode())) + value.encode()
    if isinstance(value, list):
        start = struct.pack("<IQ", _TYPES[type(value[0])][0], len(value))
        return start + b"".join(map(_pack, value))
    return struct.pack(_TYPES[type(value)][1], value)


def _align(data: bytes) -> bytes:
    return data + bytes(-len(data) % _ALIGNMENT)
