"""Commands of `fedtrain` that show a finished run or copy its models."""

import dataclasses
import fcntl
import json
import os
import re
import shutil
import time
from pathlib import Path
from typing import Any

import pytest
import yaml

from fedoperator.api.adapters import Adapters
from fedoperator.cli import main
from fedoperator.cli.commands.logs import files as log_files
from fedoperator.client.export_command import build_commands
from fedoperator.runtime.run_directory import RunDir

pytestmark = pytest.mark.processes

Said = pytest.CaptureFixture[str]


@pytest.fixture
def out(undisturbed: Any) -> str:
    return str(undisturbed.out)


def test_describe_says_how_far_how_good_and_where_the_model_is(out: str, capsys: Said) -> None:
    assert main.main(["describe", out]) == 0
    said = capsys.readouterr().out
    assert f"linear (in {out})\nStatus:      Succeeded after" in said
    assert "3 of 3 completed\nStrategy:    FedAvg" in said
    assert re.search(r"Metrics: +loss .* \(round 3\)", said)
    assert f"Use the shared model:\n  fedtrain export {out} linear-model\n" in said
    assert "ROUND  PHASE" in said


def test_describe_says_that_an_interrupted_run_does_not_continue(
    out: str, tmp_path: Path, capsys: Said
) -> None:
    copy = shutil.copytree(out, tmp_path / "out")
    status = copy / "status.yaml"
    status.write_text(status.read_text().replace("phase: Succeeded", "phase: Training"))
    assert main.main(["describe", str(copy)]) == 0
    said = capsys.readouterr().out
    assert "Interrupted (was Training" in said
    assert f"to continue: `fedtrain run FILE --out {copy}` with the same flags" in said
    with RunDir(copy).lock():
        assert main.main(["describe", str(copy)]) == 0
    assert "fedtrain run FILE" not in capsys.readouterr().out


def test_a_run_begins_although_another_command_reads_its_folder(
    tmp_path: Path, monkeypatch
) -> None:
    folder = RunDir(tmp_path)
    with folder.lock():
        pass
    with (tmp_path / ".lock").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_SH)
        monkeypatch.setattr(time, "sleep", lambda _: fcntl.flock(lock, fcntl.LOCK_UN))
        with folder.lock():
            assert folder.is_locked


def test_describe_suggests_merging_the_adapter_of_a_fine_tuning(out: str) -> None:
    training = RunDir(Path(out)).read_training()
    assert training is not None
    spec = training.spec.model_copy(update={"adapters": Adapters(rank=4)})
    for namespace in ("local", "lab"):
        tuned = training.model_copy(update={"spec": spec, "namespace": namespace})
        command = build_commands(tuned, "NAME", "").export()
        assert command == "fedtrain export NAME linear-model --merge"


def test_describe_says_why_a_model_has_no_metrics(out: str, tmp_path: Path, capsys: Said) -> None:
    copy = shutil.copytree(out, tmp_path / "out")
    record = copy / "rounds" / "linear-00003.yaml"
    document = yaml.safe_load(record.read_text())
    failed = {"state": "Failed", "reason": "BadMetric", "message": "evaluate returned a float"}
    document["status"]["evaluation"][0] |= failed
    record.write_text(yaml.safe_dump(document))
    assert main.main(["describe", str(copy)]) == 0
    said = capsys.readouterr().out
    assert re.search(r"3 +evaluation by a +BadMetric +1 +evaluate returned a float", said)


def test_a_run_that_is_over_is_watched_to_its_end(out: str, capsys: Said) -> None:
    assert main.main(["watch", out]) == 0
    said = capsys.readouterr().out
    assert said.startswith("linear: Succeeded, 3/3")
    assert "round 3/3  accepted 3/3" in said


def test_logs_are_those_of_the_newest_round_and_the_given_participant(
    out: str, capsys: Said
) -> None:
    assert main.main(["logs", out]) == 0
    assert "aggregated 3 updates with FedAvg" in capsys.readouterr().out
    words = ["--round", "1", "--participant", "b", "--role", "train"]
    assert main.main(["logs", out, *words]) == 0
    said = capsys.readouterr().out
    assert "says None" in said
    assert "aggregate" not in said
    assert main.main(["logs", out, *words, "-f"]) == 0
    assert capsys.readouterr().out == said
    assert main.main(["logs", out, "--round", "77"]) == 1
    assert "there are no logs of round 77" in capsys.readouterr().err
    assert main.main(["logs", out, "--participant", "nobody"]) == 1
    assert "linear has no participant nobody; it has a, b, c" in capsys.readouterr().err


def test_empty_logs_are_reported(undisturbed: Any, tmp_path: Path, capsys: Said) -> None:
    copy = shutil.copytree(undisturbed.out, tmp_path / "out")
    for file in (copy / "logs").iterdir():
        file.write_text("")
    assert main.main(["logs", str(copy)]) == 0
    said = capsys.readouterr()
    assert (said.out, said.err) == ("", "the logs of round 3 are empty\n")


def test_models_are_listed_copied_verified_and_written_for_others(
    out: str, undisturbed: Any, capfd: Said, tmp_path: Path
) -> None:
    assert main.main(["models", "list", out, "-o", "json"]) == 0
    rows = json.loads(capfd.readouterr().out)
    assert [row["round"] for row in rows] == [0, 1, 2, 3]
    assert rows[-1]["digest"] == undisturbed.digest
    assert all(row["kept"] == "yes" and row["bytes"] > 0 for row in rows)
    copy = tmp_path / "copy"
    assert main.main(["models", "download", out, str(copy), "--round", "1"]) == 0
    assert rows[1]["digest"] in capfd.readouterr().out
    assert main.main(["models", "verify", str(copy)]) == 0
    assert main.main(["models", "verify", out]) == 0
    assert f"{undisturbed.digest}\n" in capfd.readouterr().out
    assert main.main(["models", "download", out, str(copy)]) == 1
    assert "exists and is not empty" in capfd.readouterr().err
    assert main.main(["models", "push", out, str(tmp_path / "pushed")]) == 0
    assert (tmp_path / "pushed" / "model.safetensors").exists()


def test_export_writes_the_model_of_an_earlier_round(out: str, tmp_path: Path) -> None:
    assert main.main(["export", out, str(tmp_path / "last")]) == 0
    assert main.main(["export", out, str(tmp_path / "first"), "--round", "1"]) == 0
    assert main.main(["models", "push", out, str(tmp_path / "pushed"), "--round", "1"]) == 0
    last, first, pushed = (
        (tmp_path / name / "model.safetensors").read_bytes() for name in ("last", "first", "pushed")
    )
    assert first == pushed != last


def test_a_misspelled_run_directory_gets_a_suggestion(
    out: str, capsys: Said, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "none"))
    assert main.main(["describe", f"{out}s"]) == 1
    assert f"no training found in {out}s; did you mean {out}?" in capsys.readouterr().err


def test_files_for_users_have_the_mode_of_any_new_file(
    out: str, capfd: Said, tmp_path: Path
) -> None:
    before = os.umask(0o022)
    try:
        assert main.main(["models", "download", out, str(tmp_path / "copy")]) == 0
        assert main.main(["export", out, str(tmp_path / "exported")]) == 0
    finally:
        os.umask(before)
    written = [path for path in tmp_path.rglob("*") if path.is_file()]
    assert {path.name for path in written} >= {"manifest.json", "model.safetensors"}
    assert {path.stat().st_mode & 0o777 for path in written} == {0o644}
    assert (tmp_path / "copy").stat().st_mode & 0o7777 == 0o755


def test_a_model_that_was_changed_is_found_out(
    undisturbed: Any, capfd: Said, tmp_path: Path
) -> None:
    copy = tmp_path / "copy"
    shutil.copytree(undisturbed.model.parent, copy)
    assert main.main(["models", "verify", str(copy), "--digest", "sha256:0"]) == 1
    assert "the expected digest is sha256:0" in capfd.readouterr().err
    file = copy / "model.safetensors"
    changed = bytearray(file.read_bytes())
    changed[-1] ^= 1
    file.write_bytes(changed)
    assert main.main(["models", "verify", str(copy)]) == 1
    said = capfd.readouterr().err
    assert "failed verification: the digest is blake3:" in said
    assert len(said.splitlines()) == 1


def test_a_download_of_a_damaged_model_can_be_repeated(
    out: str, undisturbed: Any, capfd: Said, tmp_path: Path
) -> None:
    run, copy = shutil.copytree(out, tmp_path / "out"), tmp_path / "copy"
    file = run / undisturbed.model.relative_to(out)
    whole = file.read_bytes()
    file.chmod(0o644)
    file.write_bytes(whole[:-1] + bytes([whole[-1] ^ 1]))
    assert main.main(["models", "download", str(run), str(copy)]) == 1
    assert "copy the model again" in capfd.readouterr().err
    assert not any(copy.iterdir())
    file.write_bytes(whole)
    assert main.main(["models", "download", str(run), str(copy)]) == 0


def test_a_run_and_its_file_ask_for_the_same(out: str, undisturbed: Any, capsys: Said) -> None:
    assert main.main(["diff", out, str(undisturbed.file)]) == 0
    assert "the specs are equal" in capsys.readouterr().out
    assert main.main(["diff", out, out, "-o", "json"]) == 0
    told = json.loads(capsys.readouterr().out)
    assert told["fields"] == []
    assert all(row["same"] for row in told["rounds"])
    assert len(told["rounds"]) == 4


@pytest.mark.parametrize(
    ("file", "whose"),
    [
        ("d-train-3-north-1.log", ("train", 3, "north", 1)),
        ("d-train-3-north-1-2-0.log", ("train", 3, "north-1", 2)),
        ("d-aggregate-2-1-3.log", ("aggregate", 2, "", 1)),
        ("d-prepare-0-1.log", ("prepare", 0, "", 1)),
        ("another.log", None),
    ],
)
def test_the_name_of_a_log_gives_role_round_and_participant(
    file: str, whose: tuple[Any, ...] | None
) -> None:
    found = log_files.parse_file_name(file, "d", ["north", "north-1"])
    told = found and dataclasses.astuple(found.task)
    assert told == whose
