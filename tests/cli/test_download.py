"""Tests `fedtrain download`: its temporary pod, and the files that it writes."""

import contextlib
import io
import os
import random
import tarfile
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import websocket

from fedoperator.api.base import GlobalModel
from fedoperator.api.status import TrainingStatus
from fedoperator.api.training import Training, TrainingSpec
from fedoperator.cli.commands.models import download
from fedoperator.common.errors import UsageError
from tests.support.resources.pod_security import offences


def a_training(**spec: Any) -> Training:
    given = {
        "rounds": 1,
        "trainer": {"image": "x", "command": ["train"], "nodeSelector": {"gpu": "yes"}},
        "participants": [{"name": "a"}],
        "exchange": {"size": "1Gi"},
    }
    model = GlobalModel(round=1, path="digits-1a2b3c4d/global/1/1/m", digest="sha256:0")
    return Training(
        name="digits",
        namespace="team",
        uid="1a2b3c4d-0000",
        generation=1,
        spec=TrainingSpec.model_validate(given | spec),
        status=TrainingStatus(global_model=model),
    )


@pytest.mark.parametrize("security", [{}, {"runAsUser": None, "fsGroup": None}])
def test_the_pod_is_restricted_and_sees_one_training_read_only(security: dict[str, Any]) -> None:
    pod = download.build_pod(a_training(security=security), "controller")
    assert list(offences(pod)) == []
    (container,) = pod["spec"]["containers"]
    (mount,) = container["volumeMounts"]
    assert mount["readOnly"] is True
    assert mount["subPath"] == "digits-1a2b3c4d"
    assert pod["spec"]["volumes"][0]["persistentVolumeClaim"] == {"claimName": "digits-exchange"}
    assert pod["spec"]["activeDeadlineSeconds"] == download.POD_LIFETIME
    assert pod["spec"]["nodeSelector"] == {"gpu": "yes"}
    assert "fedtrain.dev/training" not in pod["metadata"]["labels"]
    user = pod["spec"]["securityContext"].get("runAsUser")
    assert user == (None if security else 65532)


class Line:
    """A simulated connection to a pod, which delivers the given WebSocket frames and then ends."""

    def __init__(self, *frames: bytes) -> None:
        self._frames = list(frames)

    def recv_data_frame(self, _: bool) -> tuple[int, Any]:
        if not self._frames:
            return websocket.ABNF.OPCODE_CLOSE, SimpleNamespace(data=b"")
        return websocket.ABNF.OPCODE_BINARY, SimpleNamespace(data=self._frames.pop(0))


def test_an_archive_in_frames_of_any_length_is_the_files_that_were_sent(tmp_path: Path) -> None:
    content, random_ = random.Random(1).randbytes(300_000), random.Random(2)
    (tmp_path / "model").write_bytes(content)
    sent = io.BytesIO()
    with tarfile.open(fileobj=sent, mode="w|") as archive:
        archive.add(tmp_path, arcname=".")
    rest, frames = sent.getvalue(), []
    while rest:
        cut = random_.choice([1, 100, 5000, 70_000])
        frames += [b"\x01" + rest[:cut], *([b"\x02a warning\n"] if cut == 1 else [])]
        rest = rest[cut:]
    incoming: Any = download.ExecStream(Line(*frames, b'\x03{"status":"Success"}'))
    with tarfile.open(fileobj=incoming, mode="r|") as archive:
        received = {
            file.name: archive.extractfile(file).read() for file in archive if file.isfile()
        }
    assert received == {"./model": content}


def test_the_complaint_of_the_pod_is_its_last_line() -> None:
    incoming = download.ExecStream(Line(b"\x02Traceback\nFileNot", b"\x02Found: /x\n"))
    assert incoming.read(10) == b""
    assert incoming.last_error == "FileNotFound: /x"


def sent(monkeypatch: pytest.MonkeyPatch, out: Path, member: tarfile.TarInfo) -> None:
    """Let fedtrain receive a tar archive with the only entry `member`, and unpack it into `out`."""
    archived = io.BytesIO()
    with tarfile.open(fileobj=archived, mode="w|", format=tarfile.PAX_FORMAT) as archive:
        archive.addfile(member)
    line = Line(b"\x01" + archived.getvalue())
    answer = SimpleNamespace(sock=line, close=lambda: None)
    monkeypatch.setattr(line, "settimeout", lambda _: None, raising=False)
    monkeypatch.setattr(download._stream, "stream", lambda *_, **__: answer)
    out.mkdir()
    server: Any = SimpleNamespace(client=None, namespace="lab")
    download.receive(server, "pod", "mount/global/1/1", out)


def test_a_file_has_the_mode_of_a_new_one_and_not_that_of_the_exchange(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    member = tarfile.TarInfo("model")
    member.mode = 0o640
    before = os.umask(0o022)
    try:
        sent(monkeypatch, tmp_path / "out", member)
    finally:
        os.umask(before)
    assert (tmp_path / "out" / "model").stat().st_mode & 0o777 == 0o644


@pytest.mark.parametrize(
    "fields",
    [
        {"name": "../../outside"},
        {"name": "/tmp/outside"},
        {"type": tarfile.SYMTYPE, "linkname": "/etc/passwd"},
        {"type": tarfile.LNKTYPE, "linkname": "../outside"},
        {"type": tarfile.CHRTYPE},
        {"mtime": 2**63},
        {"name": "x\0y", "pax_headers": {"path": "x\0y"}},
    ],
)
def test_a_malicious_archive_gives_a_clear_error_and_writes_nothing_elsewhere(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fields: dict[str, Any]
) -> None:
    member = tarfile.TarInfo("model")
    for field, value in fields.items():
        setattr(member, field, value)
    with contextlib.suppress(UsageError):
        sent(monkeypatch, tmp_path / "out", member)
    assert [path.name for path in tmp_path.iterdir()] == ["out"]
    assert not any(path.is_symlink() for path in (tmp_path / "out").rglob("*"))
