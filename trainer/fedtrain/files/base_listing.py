"""Lists a base model's files beside the initial model, so that a mismatch can name them.

The list only words an error; the digest alone decides. Like the fingerprint, it has a key of its
own in schema.json. Since that file can leave a site, it lists only names that are usual for a
model. The other files are compared by trying which of them complete the digest.
"""

import json
import re
from collections.abc import Collection, Iterator, Mapping

from fedtrain.contract import BASE_FILES, base_digest, is_base_file

Files = Mapping[str, str]
"""The sha256 of each file, by its path below the base model's folder."""

KEY = "base_files_v1"
"""The key in schema.json. Other usual names need another key."""

_USUAL_NAMES = frozenset(name for name in BASE_FILES if "*" not in name) | {
    *("README.md", "LICENSE", "LICENSE.txt", "configuration.json", "sentencepiece.bpe.model"),
    *("pytorch_model.bin", "pytorch_model.bin.index.json", "tf_model.h5", "flax_model.msgpack"),
    "1_Pooling/config.json",
}
_SHARD = re.compile(r"(pytorch_)?model-[0-9]{1,6}-of-[0-9]{1,6}\.(safetensors|bin)")
_MOST_FILES = 500
"""A longer list is not written, and in a fuller folder no single extra file is searched for."""
_MOST_SHOWN, _LONGEST_SHOWN = 4, 60


def add_to_schema(schema_text: str, files: Files) -> str:
    """Return the text of a schema.json with the list in it."""
    listed = _select_usual(files)
    if len(listed) > _MOST_FILES:
        return schema_text
    listing = {"digest": base_digest(files), "files": listed}
    return json.dumps({**json.loads(schema_text), KEY: listing}, indent=1) + "\n"


def explain_mismatch(own: Files, digest: str, schema_text: str | None) -> str:
    """Say how `own` differs from the base model with this digest, as far as that can be known.

    schema_text: the global model's schema.json, or None if there is no such model yet.
    """
    listed = _read_listing(schema_text, digest)
    if listed is None:
        if extra := _find_extra({}, own, digest):
            return f"extra: {_join(extra)}"
        return "the training has no list of the files, so compare the copies with sha256sum"
    usual = _select_usual(own)
    others = {name: own[name] for name in own.keys() - usual.keys()}
    extra = _find_extra(listed, others, digest)
    if extra is not None:
        return describe_difference(usual | {name: own[name] for name in extra}, listed)
    unlisted = "files with unusual names are missing"
    if others:
        unlisted = f"files with unusual names differ, here {_join(others)}"
    return "; ".join(filter(None, [describe_difference(usual, listed), unlisted]))


def describe_difference(own: Files, wanted: Files) -> str:
    """Name the first few files that are changed, missing or extra, or return "" if none is."""
    groups = {
        "changed": {name for name in own.keys() & wanted.keys() if own[name] != wanted[name]},
        "missing": wanted.keys() - own.keys(),
        "extra": own.keys() - wanted.keys(),
    }
    return "; ".join(f"{kind}: {_join(names)}" for kind, names in groups.items() if names)


def _select_usual(files: Files) -> dict[str, str]:
    names = (name for name in files if name in _USUAL_NAMES or _SHARD.fullmatch(name))
    return {name: files[name] for name in sorted(names)}


def _read_listing(schema_text: str | None, digest: str) -> Files | None:
    try:
        listing = json.loads(schema_text or "{}")[KEY]
        return _select_usual(listing["files"]) if listing["digest"] == digest else None
    except ValueError, KeyError, TypeError, RecursionError:
        return None  # The message then says that there is no list.


def _find_extra(known: Files, others: Files, digest: str) -> set[str] | None:
    """Those of `others` without which the rest and `known` have the digest, if a guess fits."""
    for extra in _guess_extra(others):
        rest = {name: others[name] for name in others.keys() - extra}
        if base_digest({**known, **rest}) == digest:
            return extra
    return None


def _guess_extra(names: Collection[str]) -> Iterator[set[str]]:
    yield set()
    yield set(names)
    yield {name for name in names if not is_base_file(name)}
    if len(names) <= _MOST_FILES:
        yield from ({name} for name in names)


def _join(names: Collection[str]) -> str:
    shown = ", ".join(repr(name[:_LONGEST_SHOWN]) for name in sorted(names)[:_MOST_SHOWN])
    more = len(names) - _MOST_SHOWN
    return f"{shown} and {more:,} more" if more > 0 else shown
