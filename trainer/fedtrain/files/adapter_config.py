"""Names the base model in adapter_config.json, so that PEFT finds it on any machine."""

import json
import os
from pathlib import Path

from fedtrain.contract import BASE_ENV, BASE_NAME_ENV, BASE_REVISION_ENV
from fedtrain.files.model_config import parse_object

BASE_CONFIG_FILE = "base_config.json"
"""The base model's config.json beside an adapter, under a name that Transformers ignores."""

MERGEABLE_QUANTIZATIONS = ("bitsandbytes", "fp8", "mxfp4")
"""The methods with which a base model's files may be quantized for an adapter to be merged."""

_KEY = "base_model_name_or_path"


def get_base(config: str) -> str | None:
    """The base model's name or folder in the text of an adapter_config.json, if it has one."""
    name = parse_object(config).get(_KEY)
    return name if isinstance(name, str) and name else None


def set_base(config: str, name: str | None, revision: str | None = None) -> str:
    """Return the config with another base model. Raises ValueError if it is not a config."""
    document = parse_object(config)
    if not document:
        raise ValueError("adapter_config.json is not the configuration of an adapter")
    if revision is None and name == document.get(_KEY):
        return config  # The revision that it names still applies.
    changed = {**document, _KEY: name, "revision": revision}
    return json.dumps(changed, indent=2, sort_keys=True) + "\n"


def parse_base(base: str) -> tuple[str, str | None]:
    """Split the value of `--base` into a name or an absolute path, and a revision."""
    if os.path.isdir(base):
        return os.path.abspath(base), None
    name, _, revision = base.partition("@")
    if not name:
        raise ValueError(f"--base {base!r} names no model; use NAME, NAME@REVISION or a folder")
    return name, revision or None


def make_portable(config: str) -> str:
    """Replace this participant's folder for `spec.model.base` by the model's name on the Hub.

    Without such a name the config names no base model, since the folder exists nowhere else.
    """
    mount, loaded = os.environ.get(BASE_ENV), get_base(config)
    if not mount or loaded is None:
        return config
    folder, root = Path(loaded).resolve(), Path(mount).resolve()
    if not folder.is_relative_to(root):
        return config
    name = os.environ.get(BASE_NAME_ENV)
    if name and folder == root:
        return set_base(config, name, os.environ.get(BASE_REVISION_ENV) or None)
    return set_base(config, None)
