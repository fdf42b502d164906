"""The process of the fetch Job, with the variables of its pod and a mirror on this machine."""

import errno
import os
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from fedtrain import contract, launch
from fedtrain.aggregation.storage import hf_download
from fedtrain.contract import Exit, Message, Role
from fedtrain.files.base_model import compute_digest
from tests.support.hf_mirror import (
    EARLY_DIGEST,
    MODEL,
    NARROW,
    NEW,
    OLD,
    REVOKED,
    SPEECH,
    TOKEN,
    VARIANT,
    Mirror,
)
from tests.support.resources.rendering import job_of, pod_of
from tests.support.rounds.simulator import a_cluster
from tests.support.sites.pki import Pki, tunneling
from tests.support.tiers import for_release

pytestmark = pytest.mark.processes


@pytest.fixture
def hub() -> Iterator[Mirror]:
    mirror = Mirror()
    yield mirror
    mirror.stop()


def start(
    root: Path, hub: Mirror, secret: dict[str, str] | None, name: str = "org/tiny", **base: str
) -> subprocess.Popen[str]:
    """Start a training's fetch with the keys of its Secret, or without a Secret.

    Whatever the Secret says, only the mirror is asked: it is also the proxy for every other host.
    """
    named = {} if secret is None else {"secretName": "hub"}
    cluster = a_cluster(model={"base": {"hub": name, **named, **base}}).settle().succeed_all()
    (identity,) = cluster.active_tasks(Role.FETCH)
    variables = pod_of(job_of(cluster.workloads[identity]))["spec"]["containers"][0]["env"]
    env = {"PYTHONPATH": os.pathsep.join(sys.path), "ALL_PROXY": hub.url}
    env |= {"HF_ENDPOINT": hub.url} if secret is None else {}
    for one in variables:
        if (value := one.get("value", (secret or {}).get(one["name"]))) is not None:
            env[one["name"]] = value
    if secret is not None:
        env[contract.FETCH_CA_ENV] = str(root / "ca.crt")  # a pod has the key mounted, if it exists
        env["SSL_CERT_FILE"] = str(root / "image.crt") if (root / "image.crt").exists() else ""
        if "ca.crt" in secret:
            (root / "ca.crt").write_text(secret["ca.crt"])
    message = root / "message"
    env |= {"HOME": str(root), contract.ROOT_ENV: str(root), contract.MESSAGE_ENV: str(message)}
    command = [sys.executable, "-m", "fedtrain.aggregation"]
    return subprocess.Popen(
        command, env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )


def finish(process: subprocess.Popen[str], root: Path, seconds: float = 120) -> tuple[int, Message]:
    with process:
        try:
            output = process.communicate(timeout=seconds)[0]
        finally:
            process.kill()
    message = (root / "message").read_text()
    for private in ("127.0.0.1", "password", TOKEN):
        assert private not in output + message
    return process.returncode, Message.decode(message)


def run(root: Path, hub: Mirror, secret: dict[str, str] | None, **base: str) -> tuple[int, Message]:
    return finish(start(root, hub, secret, **base), root)


@pytest.mark.release
def test_stopped_attempts_end_at_sigterm_and_their_unfinished_files_do_not_add_up(hub, tmp_path):
    hub.faults = {"model.safetensors": ["stall", "stall"]}
    secret = {"HF_ENDPOINT": hub.url, "HF_HUB_DOWNLOAD_TIMEOUT": "600"}
    for attempt in (1, 2):
        process, until = start(tmp_path, hub, secret), time.monotonic() + 60
        while len(hub.starts) < attempt and time.monotonic() < until:
            time.sleep(0.02)
        process.terminate()
        code, said = finish(process, tmp_path, seconds=30)  # a pod's grace period
        assert (code, said.reason) == (Exit.TRY_AGAIN, "Terminated")
        assert len(list(tmp_path.rglob("*.incomplete"))) == 1
    assert run(tmp_path, hub, secret)[0] == 0


def test_the_files_are_published_once_and_a_second_attempt_reports_the_same(hub, tmp_path):
    code, first = run(tmp_path, hub, {"HF_ENDPOINT": hub.url, "HF_TOKEN": TOKEN})
    folder = tmp_path / "base/hub"
    size = sum(map(len, MODEL.values()))
    expected = {"commit": OLD, "digest": compute_digest(folder), "size": size}
    assert (code, first.result) == (0, expected)
    assert {p.name: p.read_bytes() for p in folder.glob("[!.]*") if not p.is_symlink()} == MODEL
    assert sorted(hub.downloads) == sorted(MODEL)
    assert [path.name for path in folder.parent.iterdir()] == ["hub"]
    hub.refs["main"] = NEW
    assert run(tmp_path, hub, None) == (0, first)


@pytest.mark.release
@pytest.mark.parametrize("pinned", [{}, {"digest": EARLY_DIGEST}])
def test_a_digest_that_an_earlier_version_pinned_keeps_its_files(hub, tmp_path, pinned):
    code, said = run(tmp_path, hub, None, name="org/speech", **pinned)
    assert (code, said.result["digest"]) == (0, compute_digest(tmp_path / "base/hub"))
    names = {path.name for path in (tmp_path / "base/hub").glob("[!.]*")}
    assert names == {*MODEL, VARIANT if pinned else "normalizer.json"}
    assert said.result.get("has_later_files", False) == (not pinned)


@pytest.mark.parametrize("left_out", [VARIANT, "normalizer.json"])
def test_an_own_copy_shows_the_files_that_the_trainings_digest_covers(tmp_path, left_out):
    for name, body in SPEECH.items():
        (tmp_path / name).write_bytes(body)
    (tmp_path / left_out).unlink()
    wanted = compute_digest(tmp_path)
    (tmp_path / left_out).write_bytes(SPEECH[left_out])
    environment = {contract.BASE_ENV: str(tmp_path), contract.BASE_HUB_ENV: "org/speech"}
    launch.prepare_environment(environment, 1)
    with launch.hide_other_files(environment, wanted):
        assert compute_digest(Path(environment[contract.BASE_ENV])) == wanted


@pytest.mark.promise
def test_a_failure_names_cause_and_remedy_but_no_value_of_the_secret(hub, tmp_path):
    hub.silent = "revision"
    secret = {
        "HF_ENDPOINT": hub.url.replace("//", "//me:password@"),
        "HF_HUB_DOWNLOAD_TIMEOUT": "1",
    }
    code, said = run(tmp_path, hub, secret)
    assert (code, said.reason) == (Exit.TRY_AGAIN, "FetchFailed")
    assert all(word in said.message for word in ("no answer", "Secret hub", "fetchEgress"))


@pytest.mark.parametrize(
    ("in_secret", "in_image", "reason"),
    [
        ("ours", "other", "Completed"),
        ("other", "ours", "Completed"),
        ("other", "other", "FetchFailed"),
    ],
)
def test_the_secrets_ca_is_trusted_besides_the_images(hub, tmp_path, in_secret, in_image, reason):
    pki, tls = Pki(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    cas = {name: pki.ca(name) for name in ("ours", "other")}
    issued = pki.server("inspector", cas["ours"])
    tls.load_cert_chain(issued.file, issued.key_file)
    (tmp_path / "image.crt").write_bytes(cas[in_image].pem)
    inspector = Mirror(tls=tls)
    try:
        with tunneling(inspector.server_port, None) as proxy:
            secret = {"HF_ENDPOINT": inspector.url, "HTTPS_PROXY": f"http://127.0.0.1:{proxy.port}"}
            _, said = run(tmp_path, hub, secret | {"ca.crt": cas[in_secret].pem.decode()})
    finally:
        inspector.stop()
    assert proxy.heads
    assert (said.reason, "ca.crt" in said.message) == (reason, reason == "FetchFailed")


def test_a_ca_that_is_no_certificate_is_named(hub, tmp_path):
    code, said = run(tmp_path, hub, {"HF_ENDPOINT": hub.url, "ca.crt": "password"})
    assert (code, said.reason) == (Exit.TRY_AGAIN, "SecretInvalid")
    assert "ca.crt in the Secret hub" in said.message


@for_release
@pytest.mark.parametrize(("token", "cause"), [(REVOKED, "revoked"), (NARROW, "fine-grained")])
def test_a_refused_token_is_not_taken_for_a_fault_of_the_network(hub, tmp_path, token, cause):
    code, said = run(tmp_path, hub, {"HF_ENDPOINT": hub.url, "HF_TOKEN": token})
    assert (code, said.reason) == (Exit.TRY_AGAIN, "TokenRefused")
    assert cause in said.message
    assert not any(word in said.message for word in (token, "fetchEgress", "ca.crt"))


def test_a_gated_model_is_fetched_with_the_token_through_the_proxy(hub, tmp_path):
    (gone := Mirror()).stop()
    secret = {"HF_ENDPOINT": gone.url, "HTTP_PROXY": hub.url}
    code, said = run(tmp_path, hub, secret, name="org/gated")
    assert (code, said.reason) == (Exit.TRY_AGAIN, "ModelGated")
    assert run(tmp_path, hub, secret | {"HF_TOKEN": TOKEN}, name="org/gated")[0] == 0
    code, said = run(tmp_path / "base", hub, secret | {"HTTP_PROXY": gone.url})
    assert (code, said.reason) == (Exit.TRY_AGAIN, "FetchFailed")
    assert "Connection refused" in said.message


@for_release
@pytest.mark.parametrize(
    ("secret", "base", "code", "reason"),
    [
        ({"TOKEN": "misspelled"}, {}, Exit.TRY_AGAIN, "SecretMissing"),
        (None, {"name": "org/typo"}, Exit.CONTRACT, "ModelNotFound"),
        (None, {"name": "org/gated"}, Exit.CONTRACT, "ModelGated"),
        (None, {"name": "org/pickled"}, Exit.CONTRACT, "NoSafetensors"),
        (None, {"name": "org/disguised"}, Exit.CONTRACT, "NoSafetensors"),
        (None, {"revision": "v3"}, Exit.CONTRACT, "RevisionNotFound"),
        (None, {"digest": f"sha256:{'0' * 64}"}, Exit.CONTRACT, "BaseModelMismatch"),
    ],
)
def test_an_unusable_model_is_not_published(hub, tmp_path, secret, base, code, reason):
    ended, said = run(tmp_path, hub, secret, **base)
    assert (ended, said.reason) == (code, reason)
    assert said.message.startswith("spec.model.base.")
    assert not (tmp_path / "base/hub").exists()


def test_a_script_sees_only_those_files_of_an_own_copy_that_a_fetch_would_get(tmp_path):
    for name, body in MODEL.items():
        (tmp_path / name).write_bytes(body)
    wanted = compute_digest(tmp_path)
    (tmp_path / "adapter_config.json").write_text("{}")
    environment = {contract.BASE_ENV: str(tmp_path)}
    with launch.hide_other_files(environment, wanted):
        assert compute_digest(Path(environment[contract.BASE_ENV])) != wanted, (
            "a claim counts as a whole"
        )
    environment[contract.BASE_NAME_ENV] = "org/tiny"
    with launch.hide_other_files(environment, wanted):
        assert compute_digest(Path(environment[contract.BASE_ENV])) == wanted


def test_without_hard_links_the_files_leave_the_cache_so_that_none_exists_twice(
    tmp_path, monkeypatch
):
    def refuse(*_):
        raise OSError(errno.EOPNOTSUPP, "as on an SMB share")

    blobs, snapshot, folder = tmp_path / "blobs", tmp_path / OLD, tmp_path / "hub"
    blobs.mkdir()
    snapshot.mkdir()
    contents = {"a.safetensors": "one", "b.safetensors": "two", "same.safetensors": "one"}
    for name, content in contents.items():  # The cache stores equal files once.
        (blobs / content).write_text(content)
        (snapshot / name).symlink_to(blobs / content)
    monkeypatch.setattr(os, "link", refuse)
    task = SimpleNamespace(hub="org/tiny", digest=None)
    hf_download._publish(task, snapshot, dict.fromkeys(contents, "0" * 64), folder)
    assert {file.name: file.read_text() for file in folder.glob("[!.]*")} == contents
    assert list(blobs.iterdir()) == []


def test_an_unfinished_download_is_closed_to_other_users(tmp_path: Path, hub: Mirror) -> None:
    code, _ = finish(start(tmp_path, hub, None, "org/torn"), tmp_path)
    assert code != 0
    assert (tmp_path / "base/.cache").stat().st_mode & 0o7 == 0
