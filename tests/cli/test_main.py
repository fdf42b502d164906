"""The `fedtrain` command reports a user's mistake without a traceback, and imports only modules
that it uses.
"""

import contextlib
import io
import os
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from fedoperator.cli import main

EXAMPLE = Path(__file__).parents[2] / "examples" / "01-digits" / "federation.yaml"


def _refused(capsys: pytest.CaptureFixture[str], *arguments: str) -> str:
    with pytest.raises(SystemExit) as ended:
        main.main(arguments)
    assert ended.value.code == 2
    return capsys.readouterr().err


def test_without_a_command_it_prints_its_usage(capsys: pytest.CaptureFixture[str]) -> None:
    assert "COMMAND" in _refused(capsys)


def test_a_number_of_jobs_is_one_or_more(capsys: pytest.CaptureFixture[str]) -> None:
    said = _refused(capsys, "run", "x.yaml", "--out", "o", "--jobs", "0")
    assert "'0' is not a number of ranks; use 1 or more" in said


def test_a_claim_is_a_name_and_a_folder_that_exists(capsys: pytest.CaptureFixture[str]) -> None:
    said = _refused(capsys, "run", "x.yaml", "--out", "o", "--claim", "models=/no/such")
    assert "expected NAME=FOLDER with an existing directory" in said


def test_a_time_is_written_as_in_the_resource(capsys: pytest.CaptureFixture[str]) -> None:
    said = _refused(capsys, "run", "x.yaml", "--out", "o", "--give-up-after", "5")
    assert "'5' is not a duration" in said


def test_a_file_that_is_not_there_is_named(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    file = tmp_path / "none.yaml"
    assert main.main(["run", str(file), "--out", str(tmp_path / "out")]) == 1
    assert capsys.readouterr().err.startswith(f"{file}: cannot be read")
    assert not (tmp_path / "out").exists()


def test_run_refuses_a_file_with_two_trainings(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    one = yaml.safe_load(EXAMPLE.read_text())
    file = tmp_path / "two.yaml"
    file.write_text(yaml.safe_dump_all([one, {**one, "metadata": {"name": "other"}}]))
    assert main.main(["run", str(file), "--out", str(tmp_path / "out")]) == 1
    assert "contains 2 trainings" in capsys.readouterr().err


def test_run_reports_problems_of_a_file_like_validate(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    file = tmp_path / "bad.yaml"
    file.write_text(EXAMPLE.read_text().replace("rounds:", "round:"))
    assert main.main(["validate", str(file)]) == 1
    said = capsys.readouterr().out
    assert "did you mean rounds?" in said
    assert main.main(["run", str(file), "--out", str(tmp_path / "out")]) == 1
    assert capsys.readouterr().err == said
    assert not (tmp_path / "out").exists()


def test_a_run_reads_standard_input_too(
    capsys: pytest.CaptureFixture[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"kind: Pod")))
    assert main.main(["run", "-", "--out", str(tmp_path / "out")]) == 1
    assert '-: kind: "Pod" is not FederatedTraining' in capsys.readouterr().err


def test_validate_gives_the_worst_code_of_its_files(tmp_path: Path) -> None:
    bad = tmp_path / "bad.yaml"
    bad.write_text("kind: FederatedTraining")
    assert main.main(["validate", str(EXAMPLE)]) == 0
    assert main.main(["validate", str(EXAMPLE), str(bad)]) == 1


def test_version_is_one_line(capsys: pytest.CaptureFixture[str]) -> None:
    assert main.main(["version"]) == 0
    assert capsys.readouterr().out.startswith("fedtrain")


@pytest.mark.parametrize(
    "command", ["validate", "plan", "run", "track", "report", "models download", "diff"]
)
def test_help_is_as_wide_as_the_terminal(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    with pytest.raises(SystemExit):
        main.main([*command.split(), "--help"])
    lines = capsys.readouterr().out.splitlines()
    assert [line for line in lines if len(line) > 80] == []
    assert "exit codes: 0" in "\n".join(lines)


PATHS = os.pathsep.join(str(Path(__file__).parents[2] / name) for name in ("operator", "trainer"))


def _python(code: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-c", code],
        env={"PYTHONPATH": PATHS},
        capture_output=True,
        text=True,
    )


def test_the_parser_imports_no_kubernetes_and_no_torch() -> None:
    done = _python(
        "import sys; from fedoperator.cli import main; main.build_parser(); "
        "print(*{'kubernetes', 'kopf', 'torch', 'numpy', 'asyncio'} & sys.modules.keys())"
    )
    assert (done.returncode, done.stdout.strip()) == (0, "")


INTERRUPTED = """
import sys

class CtrlC:
    def find_spec(name, path, target=None):
        if name == "{name}":
            raise KeyboardInterrupt

sys.meta_path.insert(0, CtrlC)
from fedoperator.cli.main import main
sys.exit(main(["validate", "-"]))
"""


@pytest.mark.parametrize("name", ["fedtrain.contract", "dataclasses", "pydantic"])
def test_ctrl_c_while_the_program_is_loading_is_no_stack_trace(name: str) -> None:
    done = _python(INTERRUPTED.format(name=name))
    assert (done.returncode, done.stdout, done.stderr) == (130, "", "")


@pytest.mark.parametrize("name", ["runs/digts", "digts"])
def test_the_message_about_an_unknown_name_also_mentions_folders(
    capsys: pytest.CaptureFixture[str],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    name: str,
) -> None:
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "none"))
    monkeypatch.chdir(tmp_path)
    assert main.main(["describe", name]) == 1
    said = capsys.readouterr().err
    assert said.startswith("no cluster is configured (")
    remedy = "set KUBECONFIG, or pass the --out directory of a local run"
    assert said.endswith(f"; {remedy} ({name} is not one)\n")


@pytest.mark.parametrize(
    ("parameters", "words"), [("1000", "less than 0.1 s per round"), ("700B", " h ")]
)
def test_the_aggregators_time_has_a_suitable_unit(
    capsys: pytest.CaptureFixture[str], parameters: str, words: str
) -> None:
    main.main(["plan", str(EXAMPLE), "--parameters", parameters])
    (line,) = (s for s in capsys.readouterr().out.splitlines() if s.startswith("aggregator"))
    assert words in line
    assert "e+" not in line


@pytest.mark.real_python  # its locale would need a fork server of its own
def test_an_ascii_terminal_gets_the_message_too(tmp_path: Path) -> None:
    file = tmp_path / "federation.yaml"
    file.write_text("größe: 1\n", encoding="utf-8")
    ascii_only = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    ended = subprocess.run(
        [sys.executable, "-m", "fedoperator.cli", "validate", file],
        env=os.environ | {"PYTHONPATH": PATHS} | ascii_only,
        capture_output=True,
        text=True,
    )
    assert ended.returncode == 1
    assert "gr\\xf6\\xdfe" in ended.stdout + ended.stderr
    assert "Traceback" not in ended.stderr


def test_a_full_disk_takes_one_line(tmp_path: Path) -> None:
    hello, out = EXAMPLE.parents[1] / "hello.yaml", tmp_path / "out"
    code = (
        "import resource, sys; from fedoperator.cli.main import main; "
        "resource.setrlimit(resource.RLIMIT_FSIZE, (0, 0)); sys.exit(main())"
    )
    command = [sys.executable, "-c", code, "run", str(hello), f"--out={out}"]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=60)
    [line] = ended.stderr.splitlines()
    assert (ended.returncode, line.startswith("cannot write")) == (1, True)


@pytest.mark.parametrize("command", ["site models --out", "site log --out"])
def test_a_closed_folder_takes_one_line(command, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    tmp_path.chmod(0o755)
    Path("closed").mkdir()
    arguments = [*command.split(), "./closed"]
    main.main(arguments)  # This imports the modules, which another user may be unable to read.
    capsys.readouterr()

    Path("closed").chmod(0)
    with contextlib.ExitStack() as stack:
        stack.callback(Path("closed").chmod, 0o755)
        if os.geteuid() == 0:  # root may read everything
            os.seteuid(65534)
            stack.callback(os.seteuid, 0)
        code = main.main(arguments)

    [line] = capsys.readouterr().err.splitlines()
    assert code == 1
    assert "closed" in line
    assert "Permission denied" in line
