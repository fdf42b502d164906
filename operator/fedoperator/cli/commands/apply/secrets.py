"""Turns the folders of --secret into Secrets, like `kubectl create secret generic --from-file`."""

import base64
import re
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path

from fedoperator.api.training import TrainingSpec
from fedoperator.client.kube import Document, KubeClient
from fedoperator.common.errors import UsageError
from fedoperator.common.formatting import join_first
from fedoperator.local import rosters
from fedtrain.common import file_status

_SIZE_LIMIT = 2**20


class Secrets:
    """The identities of a training, and what the cluster has of them. Raises UsageError."""

    def __init__(self, server: KubeClient, spec: TrainingSpec, folders: Mapping[str, Path]) -> None:
        self._server, self._spec, self._folders = server, spec, folders
        self._data = {name: _read_folder(name, folder) for name, folder in folders.items()}
        names = [one.identity.secret_name for one in spec.participants if one.identity]
        # Somebody who passes no Secret needs no right to read them.
        self._found = {n: server.read(server.core_path("secrets", n)) for n in names if folders}

    def find_problems(self, overwrite: Collection[str]) -> Iterator[str]:
        for name in sorted(self._data.keys() - self._found.keys()):
            known = join_first(list(self._found), 10) or "none"
            yield f"--secret {name}: no participants[].identity names it; they name {known}"
        for name, found in self._found.items():
            if found is None and name not in self._data:
                yield f"the Secret {name} does not exist; add --secret {name}=FOLDER"
            elif found and self._is_changed(name) and f"secret/{name}" not in overwrite:
                remedy = f"to replace it, and lose its key, add --overwrite secret/{name}"
                yield f"--secret {name}: the Secret exists with other content; {remedy}"
        yield from rosters.find_problems(self._spec, self._folders)

    def describe(self, would: str) -> Iterator[str]:
        for name in self._data:
            change = would + ("replaced" if self._found[name] else "created")
            yield f"secret {name} {change if self._is_changed(name) else 'unchanged'}"

    def write(self, **query: str) -> None:
        server = self._server
        for name in filter(self._is_changed, self._data):
            data: Document = self._data[name]
            if (found := self._found[name]) is None:
                secret = {"metadata": {"name": name}, "data": data}
                server.post(server.core_path("secrets"), secret, **query)
            else:
                metadata = {"resourceVersion": found["metadata"]["resourceVersion"]}
                change = {"metadata": metadata, "data": dict.fromkeys(found.get("data", ())) | data}
                server.merge_patch(server.core_path("secrets", name), change, **query)

    def _is_changed(self, name: str) -> bool:
        return name in self._data and (self._found[name] or {}).get("data") != self._data[name]


def _read_folder(name: str, folder: Path) -> dict[str, str]:
    """The `data` of a Secret with the folder's files, except hidden ones."""
    remedy = "name the folder that `fedtrain keys accept` wrote"
    try:
        paths = sorted(path for path in folder.iterdir() if not path.name.startswith("."))
        for path in paths:
            if not file_status.is_file(path) or not re.fullmatch(r"[-._a-zA-Z0-9]+", path.name):
                raise UsageError(f"--secret {name}: a Secret cannot hold {path}; {remedy}")
        if not 0 < sum(path.stat().st_size for path in paths) <= _SIZE_LIMIT:
            raise UsageError(f"--secret {name}: {folder} is empty or exceeds 1 MiB; {remedy}")
        return {path.name: base64.b64encode(path.read_bytes()).decode() for path in paths}
    except OSError as error:
        cause = f"cannot read {error.filename}: {error.strerror}"
        raise UsageError(f"--secret {name}: {cause}") from error
