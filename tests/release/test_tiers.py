"""`make release` requires `make test-release`."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.support.kubectl import ROOT

PARTS = ["tests", "gpu", "cluster"]

# Later rules replace the recipes that take long, and leave those that decide what runs.
QUICK_RULES = f"""
RUN = true
PYTHON = true
PYTEST = true
TEST_GPU = true
{" ".join(f"test-release-{part}" for part in PARTS)}:
\t@echo ran $@; test $@ != "$$FAILING"
wheel sbom chart:
\t@echo ran $@; mkdir -p dist
tools proxies $(KERNEL):
\t@true
"""


class Checkout:
    """A repository with the project's Makefile and one commit."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        (folder / "Makefile").write_text((ROOT / "Makefile").read_text() + QUICK_RULES)
        shutil.copy(ROOT / ".gitignore", folder)
        (kernel := folder / "trainer/fedtrain/kernel").mkdir(parents=True)
        for name in ("kernel.c", "compiler.py"):
            (kernel / name).touch()
        self.git("init")
        self.commit()

    def git(self, *words: str) -> str:
        command = ["git", "-c", "user.name=test", "-c", "user.email=test@example.org", *words]
        return subprocess.check_output(command, cwd=self.folder, text=True, env=self._environment)

    def commit(self) -> None:
        self.git("add", "--all")
        self.git("commit", "--allow-empty", "--message=Change")

    def make(self, *words: str, code: int = 0) -> list[str]:
        """Run make, and return the targets that it ran."""
        done = subprocess.run(
            ["make", *words], cwd=self.folder, env=self._environment, capture_output=True, text=True
        )
        assert done.returncode == code, done.stderr
        lines = [line for line in done.stdout.splitlines() if line.startswith("ran ")]
        return [word.removeprefix("test-release-") for line in lines for word in line.split()[1:]]

    @property
    def _environment(self) -> dict[str, str]:
        return {"PATH": os.environ["PATH"]}  # without the variables of a make that runs this test


BUILD = ["wheel", "sbom", "chart", "wheel"]
STEPS = 5
"""The runs of pytest in the part `tests`."""


@pytest.fixture
def checkout(tmp_path: Path) -> Checkout:
    return Checkout(tmp_path)


def test_a_release_tests_each_commit_once(checkout: Checkout) -> None:
    assert checkout.make("release") == PARTS + BUILD
    assert checkout.make("release") == BUILD
    checkout.commit()
    assert checkout.make("test-release") == PARTS
    assert checkout.make("release") == BUILD


def test_nothing_is_built_after_a_failed_part(checkout: Checkout) -> None:
    assert checkout.make("release", "FAILING=test-release-gpu", code=2) == PARTS


def test_a_failed_step_fails_the_target_after_the_others_have_run(checkout) -> None:
    script = 'echo "$*" >> .git/steps; test $(wc -l < .git/steps) -ne "$FAILING_STEP"'
    (checkout.folder / "step").write_text(script)
    checkout.commit()
    command = ("test-release", "PART=tests", "RUN=", "PYTEST=sh step", "TEST_GPU=sh step")
    steps, tested = checkout.folder / ".git/steps", checkout.folder / ".tested"

    checkout.make(*command, "FAILING_STEP=0")
    assert f"{checkout.git('rev-parse', 'HEAD').strip()} tests\n" in tested.read_text()
    every = steps.read_text()
    assert every.count("\n") == STEPS

    for number in range(1, STEPS + 1):
        steps.unlink()
        checkout.make(*command, f"FAILING_STEP={number}", code=2)
        assert steps.read_text() == every
        assert "tests" not in tested.read_text()


def test_one_part_does_not_stand_for_all(checkout: Checkout) -> None:
    assert checkout.make("test-release", "PART=gpu") == ["gpu"]
    assert checkout.make("release", "PART=gpu") == ["tests", "cluster", *BUILD]


def test_the_gate_resumes_with_the_parts_that_have_not_passed(checkout: Checkout) -> None:
    assert checkout.make("test-release", "FAILING=test-release-gpu", code=2) == PARTS
    assert checkout.make("test-release") == ["gpu"]
    assert checkout.make("test-release") == []
    checkout.make("test-release", "PART=cluster", "FAILING=test-release-cluster", code=2)
    assert checkout.make("release") == ["cluster", *BUILD]


def test_a_part_of_the_other_target_is_refused(checkout: Checkout) -> None:
    checkout.make("test-release")
    assert checkout.make("test-release", "PART=older", code=2) == []
    assert checkout.make("release") == BUILD


def test_changes_that_are_not_committed_never_count_as_tested(checkout: Checkout) -> None:
    checkout.make("test-release")
    (checkout.folder / "new.py").touch()
    assert checkout.make("release") == PARTS + BUILD
    (checkout.folder / "new.py").unlink()
    assert checkout.make("release") == PARTS + BUILD


def test_a_workflow_vouches_only_for_the_commit_that_it_has_tested(checkout: Checkout) -> None:
    tested = f"TESTED={checkout.git('rev-parse', 'HEAD').strip()}"
    assert checkout.make("release", tested) == BUILD
    checkout.commit()
    assert checkout.make("release", tested) == PARTS + BUILD
