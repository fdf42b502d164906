"""No test is lost between the tiers, or by an unexpected skip."""

import itertools
import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import selection
from tests.support.kubectl import ROOT

TARGETS = re.findall(r"^run ([a-z-]+)", (ROOT / ".ci/run").read_text(), re.MULTILINE)
KINDS = [
    {*need, *(mark for mark in others if mark)}
    for need in ([], ["gpu"], ["apiserver"], ["cluster"], ["apiserver", "cluster"])
    for others in itertools.product(
        ["", "thorough"], ["", "processes"], ["", "system"], ["", "smoke", "promise", "stored"]
    )
]
"""The marks that a test may have, apart from `release`."""


def list_commands(*words: str) -> list[str]:
    """What make would run."""
    command = ["make", "-n", "VENV=venv", f"TESTED_FILE={os.devnull}", *words]
    printed = subprocess.check_output(command, cwd=ROOT, env={"PATH": os.environ["PATH"]})
    return printed.decode().replace("\\\n", " ").splitlines()


def list_steps(*words: str) -> list[list[str]]:
    """The arguments of each call of pytest."""
    return [
        shlex.split(c.split("pytest ")[1], comments=True)
        for c in list_commands(*words)
        if "pytest " in c
    ]


def is_selected(step: list[str], place: str, file: Path, marks: set[str]) -> bool:
    """Whether a step would run a test of `file` if that were in the folder or file `place`."""
    expression = step[step.index("-m") + 1] if "-m" in step else ""
    named = [word for word in step if word.startswith("tests/")] or ["tests"]
    ignored = [word.removeprefix("--ignore=") for word in step if word.startswith("--ignore=")]
    return (
        any(Path(place).is_relative_to(one) for one in named)
        and not any(Path(place).is_relative_to(one) for one in ignored)
        and selection.is_selected(expression, marks)
        and not selection.is_left_out(file, expression)
    )


QUICK_TARGETS = {
    "tests/rounds": "test",
    "tests/hub": "test",
    "tests/recipes/test_smoke.py": "test",
    "tests/cli": "test-rest",
    "tests/a_new_folder": "test-rest",
}


@pytest.mark.parametrize("place", QUICK_TARGETS)
def test_the_tiers_add_up_to_all_tests(place: str, tmp_path: Path) -> None:
    tiers = {target: list_steps(target) for target in TARGETS}
    repeated = list_steps("test-release-tests.unforked")
    gate = [step for step in list_steps("test-release") if step not in repeated]
    for number, marks in enumerate([*KINDS, *(kind | {"release"} for kind in KINDS)]):
        file = tmp_path / f"test_{number}.py"
        file.write_text(f"pytestmark = [{', '.join(f'pytest.mark.{m}' for m in sorted(marks))}]")
        runs = [t for t in tiers for step in tiers[t] if is_selected(step, place, file, marks)]
        needs = marks & {"system", "apiserver", "cluster", "gpu"}
        is_slow = marks & {"thorough", "processes"} and "smoke" not in marks
        if "release" in marks:
            assert runs == [], marks
            continue
        if not needs and not is_slow:
            assert runs == [QUICK_TARGETS[place]], marks
        elif marks & {"promise", "stored", "smoke"}:
            assert runs == ["test-cluster" if needs else "test-slow"], marks
        else:
            assert runs == [], marks
        assert len(runs) + sum(is_selected(step, place, file, marks) for step in gate) == 1, marks


PARTS = [
    *(f"test-release-{name}" for name in ("tests", "gpu", "cluster")),
    *(f"test-weekly-{name}" for name in ("shares", "strategies", "tools", "long", "cluster")),
    "test-weekly-newer.gang",
]
"""The other parts repeat tests with other versions of the dependencies or of Kubernetes."""


def test_exactly_one_step_runs_the_release_tests_of_each_file() -> None:
    steps = list_steps(*PARTS)
    for file in sorted((ROOT / "tests").rglob("test_*.py")):
        place = str(file.relative_to(ROOT))
        visible, common = selection.find_visible_marks(file), selection.find_common_marks(file)
        needs = [set(), *({need} for need in visible & {"cluster", "gpu"})]
        for need in needs:
            marks = {"release", *need, *common}
            runs = [step for step in steps if is_selected(step, place, file, marks)]
            assert len(runs) == 1, (place, marks)


def test_every_place_that_a_step_names_exists() -> None:
    for step in list_steps("test-release", "test-weekly"):
        for place in re.findall(r"tests/\S+", " ".join(step)):
            assert list(ROOT.glob(place)), place


def test_make_test_installs_no_tools() -> None:
    assert [
        command for command in list_commands("check", "test-slow") if "devcluster" in command
    ] == []


def test_continuous_integration_runs_each_command_of_make_check_once() -> None:
    ran = [command for target in TARGETS for command in list_commands(target)]
    checks = [one for one in list_commands("check") if "aggregation.kernel" not in one]
    assert {"ruff", "mypy", "lint-imports", "pytest"} <= set(" ".join(checks).split())
    assert {ran.count(command) for command in checks} == {1}


def test_the_last_line_of_make_test_names_the_wider_commands() -> None:
    assert re.fullmatch(r"echo .*make check.*\.ci/run.*", list_commands("test")[-1])


def test_every_step_of_continuous_integration_is_strict_about_skips() -> None:
    steps = list_steps("CI=true", *TARGETS, "test-release", "test-weekly")
    assert {"--strict-skips" in step for step in steps} == {True}


STARTING = ["tests/cli", "tests/docs"]


@pytest.mark.parametrize("place", [*STARTING, "tests/sites", "tests/hub"])
def test_the_gate_forks_programs_unless_their_start_is_the_subject(place, tmp_path) -> None:
    file, marks = tmp_path / "test_a.py", {"release", "processes"}
    file.write_text("pytest.mark.processes")
    steps = list_steps("test-release")
    (step,) = [step for step in steps if is_selected(step, place, file, marks)]
    assert ("--fork" not in step) == (place in STARTING)


@pytest.mark.parametrize("place", [*STARTING, "tests/recipes/test_smoke.py"])
def test_the_gate_starts_the_programs_of_ci_in_real_interpreters(place, tmp_path) -> None:
    file = tmp_path / "test_a.py"
    file.write_text("pytest.mark.processes pytest.mark.smoke")
    marks = {"processes"} if place in STARTING else {"processes", "smoke"}
    steps = [step for step in list_steps("test-release") if "--fork" not in step]
    assert any(is_selected(step, place, file, marks) for step in steps)


@pytest.mark.parametrize("failing", ["", *TARGETS])
@pytest.mark.linux
def test_continuous_integration_runs_every_part_and_fails_if_one_does(failing, tmp_path) -> None:
    shutil.copytree(ROOT / ".ci", tmp_path / ".ci")
    recipe = f"@test $@ != '{failing}' || ! echo FAILED tests/$@"
    (tmp_path / "Makefile").write_text(f"{' '.join(TARGETS)}:\n\t{recipe}\n")
    ended = subprocess.run(
        [tmp_path / ".ci/run"], env={"PATH": os.environ["PATH"]}, capture_output=True, text=True
    )
    results = dict(re.findall(r"^== make (.*): (\w+)", ended.stdout, re.MULTILINE))
    assert results == {target: "FAILED" if target == failing else "passed" for target in TARGETS}
    assert ended.returncode == bool(failing)
    assert ended.stdout.count(f"FAILED tests/{failing}\n") == (2 if failing else 0)


def run_pytest(folder: Path, *options: str, **modules: str) -> str:
    """Run modules with the project's conftest.py, in a script's background and under nohup."""
    for file in ("tests/conftest.py", "pyproject.toml"):
        shutil.copy(ROOT / file, folder)
    for name, text in modules.items():
        (folder / f"{name}.py").write_text(f"import pytest\n{text}\n")
    command = [sys.executable, "-m", "pytest", ".", "-rA", "--continue-on-collection-errors"]
    return subprocess.run(
        ["sh", "-c", 'nohup "$@" & wait', "sh", *command, *options],
        cwd=folder,
        env=os.environ | {"PYTHONPATH": f"{ROOT}:{ROOT}/trainer"},
        stdout=subprocess.PIPE,
        text=True,
        timeout=120,
    ).stdout


SKIPS = """
def test_expected(): pytest.skip("micromamba is not installed")
def test_call(): pytest.skip("no history")
@pytest.mark.skipif(True, reason="no compiler")
def test_mark(): pass
"""


@pytest.mark.processes
def test_only_declared_skips_pass_in_a_strict_run(tmp_path: Path) -> None:
    said = run_pytest(tmp_path, "--strict-skips", test_a=SKIPS, test_b="pytest.importorskip('no')")
    assert "1 failed, 1 skipped, 2 errors" in said
    for message in ("no history", "no compiler", "could not import 'no'"):
        assert f"unexpected skip: {message}" in said


@pytest.mark.processes
def test_a_fixture_adds_its_mark_and_a_hidden_mark_is_refused(tmp_path: Path) -> None:
    hidden = "@getattr(pytest.mark, 'apiserver')\ndef test_hidden(): pass"
    said = run_pytest(tmp_path, "-m", "not system", test_a="def test(promtool): 0", test_b=hidden)
    assert "1 deselected, 1 error" in said
    assert "`-m apiserver` would miss test_hidden" in said


PROMISES = """
pytestmark = pytest.mark.promise

@pytest.mark.parametrize("n", [1, pytest.param(2, marks=pytest.mark.release)])
def test_sampled(n): pass
"""


@pytest.mark.processes
def test_a_promise_cannot_leave_continuous_integration(tmp_path: Path) -> None:
    moved = "@pytest.mark.promise\n@pytest.mark.release\ndef test_moved(): pass"
    whole = "pytestmark = pytest.mark.release\n@pytest.mark.promise\ndef test_whole(): pass"
    said = run_pytest(tmp_path, "-m", "not release", test_a=PROMISES, test_b=moved, test_c=whole)
    assert "1 passed, 1 deselected, 2 errors" in said
    assert "test_moved tests a promise" in said
    assert "test_whole tests a promise" in said


SIGNALS = """
import signal, subprocess

def test_itself():
    signal.raise_signal(signal.SIGHUP)
    with pytest.raises(KeyboardInterrupt):
        signal.raise_signal(signal.SIGINT)

@pytest.mark.parametrize("number", [1, 2])
def test_a_child(number):
    assert subprocess.call(["sh", "-c", f"kill -{number} $$"]) == -number
"""


@pytest.mark.processes
def test_signals_work_in_a_background_job(tmp_path: Path) -> None:
    assert " 3 passed" in run_pytest(tmp_path, test_a=SIGNALS)
