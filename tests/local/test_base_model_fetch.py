"""`fedtrain run` fetches `model.base.hub`; a small server on this machine stands in for the hub."""

import importlib
import json
import os
import shutil
import signal
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from huggingface_hub import close_session, constants, hf_hub_download

from fedoperator.api.status import FetchedModel
from fedoperator.api.training import Training
from fedoperator.cli import main
from fedoperator.common.errors import UsageError
from fedoperator.local import base_model, validation
from fedoperator.runtime.run_directory import RunDir
from fedtrain.files import hub_connection
from fedtrain.files.base_model import compute_digest
from tests.support.hf_mirror import (
    EARLY_DIGEST,
    MODEL,
    NEW,
    OLD,
    REPOSITORIES,
    SPEECH,
    Mirror,
)


@pytest.fixture
def hub(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Mirror]:
    server, home = Mirror(), tmp_path / "home"
    for name in [name for name in os.environ if name.startswith("HF_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HF_ENDPOINT", server.url)
    monkeypatch.setenv("HF_HOME", str(home))
    # The mirror has no TLS, but each new client would parse all of the system's certificates.
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    monkeypatch.setenv("SSL_CERT_DIR", str(tmp_path))
    # This process has read the variables already.
    for name, value in {
        "ENDPOINT": server.url,
        "HUGGINGFACE_CO_URL_TEMPLATE": server.url + "/{repo_id}/resolve/{revision}/{filename}",
        "HF_HUB_CACHE": str(home / "hub"),
        "HF_HUB_OFFLINE": False,
        "HF_HUB_DISABLE_XET": False,
        "HF_HUB_DISABLE_IMPLICIT_TOKEN": True,
    }.items():
        monkeypatch.setattr(constants, name, value)
    yield server
    close_session()  # or later tests would reach the real Hub with a client that trusts nobody
    server.stop()


def a_training(participant: dict[str, Any] | None = None, **base: str) -> Training:
    spec = {
        "rounds": 1,
        "trainer": {"command": ["python", "train.py"]},
        "model": {"base": {"hub": "org/tiny", **base}},
        "participants": [{"name": "north", **(participant or {})}],
    }
    about = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    return validation.validate_training({**about, "metadata": {"name": "tiny"}, "spec": spec}, None)


def provide(training: Training, out: Path, **claims: Path) -> Training:
    base = base_model.fetch_and_link(training, RunDir(out), claims, quiet=True)
    return training.model_copy(update={"status": training.status.model_copy(update={"base": base})})


def files_in(folder: Path) -> dict[str, bytes]:
    return {str(p.relative_to(folder)): p.read_bytes() for p in folder.rglob("*") if p.is_file()}


def snapshot(tmp_path: Path) -> Path:
    return tmp_path / "home/hub/models--org--tiny/snapshots" / OLD


def test_only_weights_config_and_tokenizer_are_fetched_once_and_hashed(
    hub: Mirror, tmp_path: Path
) -> None:
    first = provide(a_training(), tmp_path / "first").status.base
    (snapshot(tmp_path) / "modeling.py").write_text("fetched by another program")
    assert provide(a_training(), tmp_path / "second").status.base == first
    assert sorted(hub.downloads) == sorted(MODEL)
    assert files_in(tmp_path / "second/base/hub") == MODEL
    assert first is not None
    assert (first.commit, first.digest) == (OLD, compute_digest(tmp_path / "second/base/hub"))


@pytest.mark.parametrize("is_terminal", [False, True])
def test_bars_appear_only_for_a_real_download_on_a_terminal(
    hub: Mirror, tmp_path: Path, capsys: Any, monkeypatch: pytest.MonkeyPatch, is_terminal: bool
) -> None:
    monkeypatch.setattr(sys.stderr, "isatty", lambda: is_terminal)
    for is_cached in (False, True):
        importlib.import_module("huggingface_hub.utils.tqdm").enable_progress_bars()
        base_model.fetch_and_link(a_training(), RunDir(tmp_path), {})
        assert ("Fetching" in capsys.readouterr().err) == (is_terminal and not is_cached)


def test_a_revision_chooses_the_commit_and_shards_are_fetched(hub: Mirror, tmp_path: Path) -> None:
    provide(a_training(revision="v2"), tmp_path)
    assert files_in(tmp_path / "base/hub") == REPOSITORIES["org/tiny"][NEW]
    provide(a_training(hub="org/sharded"), tmp_path)
    assert files_in(tmp_path / "base/hub") == REPOSITORIES["org/sharded"][OLD]


def test_a_started_training_keeps_its_commit_also_offline(hub: Mirror, tmp_path: Path) -> None:
    started = provide(a_training(), tmp_path)
    hub.refs["main"] = NEW
    assert provide(a_training(), tmp_path / "other").status != started.status
    assert provide(started, tmp_path).status == started.status
    hub.stop()
    assert provide(started, tmp_path).status == started.status
    (snapshot(tmp_path) / "model.safetensors").write_bytes(b"damaged")
    with pytest.raises(UsageError, match=r"^spec.model.base.hub: .* changed"):
        provide(started, tmp_path)


@pytest.mark.parametrize(
    ("base", "refusal"),
    [
        ({"hub": "org/typo"}, "hub: .*no model org/typo"),
        ({"revision": "v3"}, "revision: .*v3"),
        ({"hub": "org/gated"}, "hub: .*is gated.*HF_TOKEN"),
        ({"hub": "org/pickled"}, "hub: .*model.safetensors"),
        ({"hub": "org/torn"}, "hub: .*model-1-of-2.safetensors"),
        ({"digest": f"sha256:{'0' * 64}"}, "digest: "),
    ],
)
def test_a_model_that_cannot_be_used_is_refused_with_the_cause(
    hub: Mirror, tmp_path: Path, base: dict[str, str], refusal: str
) -> None:
    with pytest.raises(UsageError, match=f"^spec.model.base.{refusal}"):
        provide(a_training(None, **base), tmp_path)


def test_a_new_training_gets_all_files_of_the_tokenizer_and_no_variant(
    hub: Mirror, tmp_path: Path
) -> None:
    provide(a_training(hub="org/speech"), tmp_path)
    assert {*files_in(tmp_path / "base/hub")} == {*hub.downloads} == {*MODEL, "normalizer.json"}


def test_a_training_with_sites_gets_only_the_files_that_every_agent_accepts(
    hub: Mirror, tmp_path: Path
) -> None:
    training = a_training(hub="org/speech")
    north = training.spec.participants[0].replace(site="north")
    training = training.model_copy(update={"spec": training.spec.replace(participants=[north])})
    assert provide(training, tmp_path).status.base == FetchedModel(
        hub="org/speech", commit=OLD, digest=EARLY_DIGEST
    )


@pytest.mark.release
@pytest.mark.thorough
def test_a_training_of_an_earlier_version_keeps_its_files_also_offline(
    hub: Mirror, tmp_path: Path
) -> None:
    (copy := tmp_path / "copy").mkdir()
    for name, body in SPEECH.items():
        (copy / name).write_bytes(body)
    training = a_training({"base": {"claimName": "own"}}, hub="org/speech", digest=EARLY_DIGEST)
    status = provide(training, tmp_path, own=copy).status
    started = a_training(hub="org/speech").model_copy(update={"status": status})
    next(tmp_path.glob("home/hub/*/snapshots/*/normalizer.json")).unlink()
    hub.stop()
    assert provide(started, tmp_path).status == status
    for folder in (RunDir(tmp_path).base(), RunDir(tmp_path).base("north")):
        assert compute_digest(folder) == EARLY_DIGEST


def cache_weights_and_config() -> None:
    """As a program does that needs no tokenizer."""
    for name in ("config.json", "model.safetensors"):
        hf_hub_download("org/tiny", name)


@pytest.mark.parametrize("base", [{}, {"revision": OLD}, {"digest": f"sha256:{'0' * 64}"}])
def test_no_training_starts_on_a_cached_model_that_may_lack_files(
    hub: Mirror, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, base: dict[str, str]
) -> None:
    cache_weights_and_config()
    hub.faults = {"revision": [503] * 10}
    monkeypatch.setattr(hub_connection, "_RETRY_DELAYS", (0.0,))
    monkeypatch.setattr(constants, "HF_HUB_OFFLINE", bool(base))
    with pytest.raises(UsageError, match=r"^spec.model.base.hub: .*may lack files"):
        provide(a_training(None, **base), tmp_path)


@pytest.mark.parametrize("is_of_earlier_release", [True, False])
def test_a_training_starts_offline_only_with_all_files_of_an_earlier_fetch(
    hub: Mirror, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_of_earlier_release: bool
) -> None:
    first = provide(a_training(), tmp_path / "first")
    if is_of_earlier_release:  # It kept its own list, because huggingface_hub 1.5 kept none.
        cached = snapshot(tmp_path).parents[1]
        shutil.rmtree(cached / "trees")
        names = list(REPOSITORIES["org/tiny"][OLD])
        (cached / f"fedtrain-{OLD}.json").write_text(json.dumps(names))
    hub.stop()
    monkeypatch.setattr(constants, "HF_HUB_OFFLINE", True)
    assert provide(a_training(), tmp_path / "second").status == first.status
    (snapshot(tmp_path) / "tokenizer.json").unlink()
    with pytest.raises(UsageError, match=r"^spec.model.base.hub: fetching org/tiny failed"):
        provide(a_training(), tmp_path / "third")


def test_a_training_that_an_earlier_version_began_without_some_files_resumes_with_a_warning(
    hub: Mirror, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    cache_weights_and_config()
    (links := RunDir(tmp_path).base()).mkdir(parents=True)
    for file in snapshot(tmp_path).iterdir():
        (links / file.name).symlink_to(file)
    training = a_training()
    base = FetchedModel(hub="org/tiny", commit=OLD, digest=compute_digest(links))
    status = training.status.model_copy(update={"base": base})
    assert provide(training.model_copy(update={"status": status}), tmp_path).status == status
    assert compute_digest(links) == base.digest
    assert "without tokenizer.json" in capsys.readouterr().err


def test_a_download_resumes_after_resets_and_server_errors(
    hub: Mirror, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(constants, "DOWNLOAD_CHUNK_SIZE", 1000)
    files = MODEL | {"model.safetensors": bytes(range(250)) * 20}
    hub.repositories["org/tiny"] = {OLD: files}
    hub.faults = {"revision": ["reset"], "model.safetensors": ["cut", "reset", 503]}
    provide(a_training(), tmp_path)
    assert files_in(tmp_path / "base/hub") == files
    assert hub.starts == [0, 4000]


@pytest.mark.parametrize("status", [429, 503])
def test_a_busy_hub_is_asked_for_the_commit_again(hub: Mirror, tmp_path: Path, status: int) -> None:
    hub.faults = {"revision": [status]}
    assert provide(a_training(), tmp_path).status.base.commit == OLD


@pytest.mark.parametrize(("seconds", "requests"), [(0, 3), (3600, 1)])
def test_a_hub_that_stays_busy_is_given_up_without_blaming_the_network(
    hub: Mirror, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seconds: int, requests: int
) -> None:
    monkeypatch.setattr(hub_connection, "_RETRY_DELAYS", (0.0, 0.0))
    hub.faults = {"revision": [429] * 10}
    hub.fault_headers = {"RateLimit": f'"api";r=0;t={seconds}'}
    with pytest.raises(UsageError, match="429") as raised:
        provide(a_training(), tmp_path)
    assert "network" not in str(raised.value)
    assert len(hub.faults["revision"]) == 10 - requests


@pytest.mark.thorough
def test_a_hub_that_resets_every_connection_is_given_up(hub: Mirror, tmp_path: Path) -> None:
    hub.faults = {"revision": ["reset"] * 100}
    with pytest.raises(UsageError, match="Connection reset"):
        provide(a_training(), tmp_path)


def test_ctrl_c_ends_a_download_and_leaves_no_unfinished_file(hub: Mirror, tmp_path: Path) -> None:
    hub.repositories["org/tiny"] = {OLD: MODEL | {"model.safetensors": bytes(5000)}}
    hub.faults = {"model.safetensors": ["drip"]}

    def interrupt() -> None:
        while not hub.stopped.wait(0.02):
            if hub.starts:
                signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)
                return

    threading.Thread(target=interrupt, daemon=True).start()
    with pytest.raises(KeyboardInterrupt):
        provide(a_training(), tmp_path)
    assert list(tmp_path.rglob("*.incomplete")) == []
    provide(a_training(), tmp_path)
    assert hub.starts == [0, 0]


def test_a_missing_network_or_package_is_named(
    hub: Mirror, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    hub.stop()
    with pytest.raises(UsageError, match=f"{hub.url}.*network"):
        provide(a_training(), tmp_path)
    monkeypatch.setitem(sys.modules, "huggingface_hub", None)
    with pytest.raises(UsageError, match=r"the extra \[hub\]"):
        provide(a_training(), tmp_path)


@pytest.mark.parametrize("route", ["revision", pytest.param("tree", marks=pytest.mark.release)])
def test_a_hub_that_stays_silent_is_given_up(
    hub: Mirror, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, route: str
) -> None:
    monkeypatch.setattr(constants, "HF_HUB_DOWNLOAD_TIMEOUT", 0.5)
    hub.silent = route
    with pytest.raises(
        UsageError, match="no answer within HF_HUB_DOWNLOAD_TIMEOUT, or HF_HUB_ETAG_TIMEOUT"
    ):
        provide(a_training(), tmp_path)


def test_a_time_limit_of_years_means_to_wait(
    hub: Mirror, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(constants, "HF_HUB_ETAG_TIMEOUT", 10**9)
    monkeypatch.setattr(constants, "HF_HUB_DOWNLOAD_TIMEOUT", 10**9)
    provide(a_training(), tmp_path)
    assert files_in(RunDir(tmp_path).base()) == MODEL


def test_an_own_copy_may_have_more_files_but_no_other_weights(hub: Mirror, tmp_path: Path) -> None:
    (copy := tmp_path / "copy").mkdir()
    for name, body in (MODEL | {"README.md": b"#"}).items():
        (copy / name).write_bytes(body)
    training = a_training({"base": {"claimName": "own"}})
    provide(training, tmp_path, own=copy)
    assert files_in(RunDir(tmp_path).base("north")) == MODEL
    (copy / "model.safetensors").write_bytes(b"other")
    with pytest.raises(UsageError, match=r"^spec.participants\[0\].base: ") as raised:
        provide(training, tmp_path, own=copy)
    assert "(changed: 'model.safetensors')" in str(raised.value)


def test_a_mirror_is_asked_for_the_files_themselves_not_for_xet(
    hub: Mirror, tmp_path: Path
) -> None:
    hub.has_xet = True
    provide(a_training(), tmp_path)
    assert files_in(tmp_path / "base/hub") == MODEL


def test_validate_and_plan_fetch_nothing(
    hub: Mirror, federation: Any, capsys: pytest.CaptureFixture[str]
) -> None:
    federation.of({"a": []}, model={"base": {"hub": "org/tiny"}})
    assert main.main(["plan", str(federation.file), "--parameters", "1M"]) == 0
    assert main.main(["validate", str(federation.file)]) == 0
    assert "spec.model.base.hub: " not in capsys.readouterr().out
    assert hub.downloads == []


@pytest.mark.release
@pytest.mark.processes
def test_scripts_get_the_model_and_their_data_and_a_run_continues_offline(
    hub: Mirror, federation: Any
) -> None:
    script = federation.folder / "train.py"
    script.write_text(
        "import os, fedtrain\n"
        "print(os.environ['FEDTRAIN_BASE_NAME'], os.environ['FEDTRAIN_BASE_REVISION'],\n"
        "      (fedtrain.base_model() / 'model.safetensors').read_text(), fedtrain.data_dir())\n"
        + script.read_text()
    )
    people = [{"name": "a", "data": {"claimName": "scans"}}]
    federation.of(rounds=1, model={"base": {"hub": "org/tiny"}}, participants=people, suspend=True)
    claim = ("--claim", f"scans={federation.folder}")
    assert federation.run(*claim).returncode == 3
    hub.refs["main"] = NEW
    provide(a_training(), federation.folder / "other")  # moves main in the cache, too
    hub.stop()
    federation.change(suspend=False)
    result = federation.run(*claim)
    assert result.returncode == 0, result.stderr
    log = (federation.out / "logs" / "linear-train-1-a-1.log").read_text()
    assert f"org/tiny {OLD} weights {federation.folder}" in log
    status = federation.status
    assert status["base"] == {
        "hub": "org/tiny",
        "commit": OLD,
        "digest": status["globalModel"]["baseModel"],
    }
    copy = federation.folder / "copy"
    download = ["models", "download", str(federation.out), "--base-out"]
    assert main.main([*download, str(copy), f"{copy}-model"]) == 0
    assert files_in(copy) == MODEL
    (federation.out / "base/hub/config.json").write_text("damaged")
    assert main.main([*download, f"{copy}-2", f"{copy}-model-2"]) == 1
    assert not Path(f"{copy}-2").exists()
