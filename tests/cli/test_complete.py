"""Tests how kubectl, and the shells that shtab supports, complete fedtrain's commands."""

import shutil
import subprocess
from pathlib import Path

import pytest

from fedoperator.cli import complete, main
from fedoperator.cli.commands import completion


@pytest.mark.parametrize(
    ("typed", "goes_on", "files"),
    [
        (["de"], ["describe"], False),
        (["models", ""], ["list", "download", "push", "verify"], False),
        (["logs", "digits", "--ro"], ["--role", "--round"], False),
        (["logs", "digits", "--role", "e"], ["evaluate"], False),
        (["plan", "fed"], [], True),
        (["plan", "--model", ""], [], True),
    ],
)
def test_kubectl_gets_the_completions_of_a_word(
    capsys: pytest.CaptureFixture[str], typed: list[str], goes_on: list[str], files: bool
) -> None:
    assert complete.main(typed) == 0
    *words, directive = capsys.readouterr().out.splitlines()
    assert words == goes_on
    assert directive == (complete.WITH_FILES if files else complete.NO_FILES)


@pytest.mark.parametrize("shell", completion.SHELLS)
def test_a_script_for_each_shell_is_printed(capsys: pytest.CaptureFixture[str], shell: str) -> None:
    assert main.main(["completion", shell]) == 0
    said = capsys.readouterr().out
    assert all(f"{verb}" in said for verb in ("describe", "download", "kubeconfig"))


@pytest.mark.parametrize(
    ("typed", "expected"), [("desc", "describe"), ("validate feder", "federation.yaml")]
)
def test_bash_completes_commands_and_paths(
    capsys: pytest.CaptureFixture[str], tmp_path: Path, typed: str, expected: str
) -> None:
    assert main.main(["completion", "bash"]) == 0
    script = tmp_path / "complete.sh"
    script.write_text(capsys.readouterr().out)
    (tmp_path / "federation.yaml").touch()
    bash = shutil.which("bash")
    assert bash is not None
    ask = f'source "$1"; COMP_WORDS=(fedtrain {typed}); COMP_CWORD={len(typed.split())}; '
    ask += "_shtab_fedtrain; echo ${COMPREPLY[@]}"
    command = [bash, "-c", ask, "bash", str(script)]
    done = subprocess.run(command, capture_output=True, text=True, cwd=tmp_path)
    assert done.stdout.split() == [expected], done.stderr
