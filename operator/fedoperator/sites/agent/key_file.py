"""Reads and writes the site's key, and makes the FederatedSite by which the coordinator knows this
key."""

import os
import re
from pathlib import Path

from fedoperator.api import API_VERSION
from fedoperator.api.site import KIND
from fedoperator.common.errors import UsageError
from fedoperator.common.yaml_text import dump_yaml
from fedoperator.sites import keys


def read(path: Path, remedy: str) -> str | None:
    """The key in the file, or None if there is no file. remedy: what the user must do if the file
    holds no key. Raises Refused."""
    try:
        key = path.read_text().strip()
    except FileNotFoundError:
        return None
    except (OSError, ValueError) as error:
        raise UsageError(f"{path} cannot be read: {error}") from error
    if not re.fullmatch(keys.KEY_PATTERN, key):
        raise UsageError(f"{path} holds no key; {remedy}")
    return key


def write(path: Path, key: str) -> None:
    """Write the key to a file that only this user can read."""
    new = path.with_name(f".{path.name}.tmp")
    new.unlink(missing_ok=True)
    with open(os.open(new, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
        file.write(f"{key}\n")
    new.replace(path)


def site_manifest(name: str, key: str) -> str:
    """The YAML document that lets the agent with this key connect as the site `name`."""
    document = {
        "apiVersion": API_VERSION,
        "kind": KIND,
        "metadata": {"name": name},
        "spec": {"keys": [keys.hash_key(key)]},
    }
    return f"---\n{dump_yaml(document)}"
