"""Tests the GitHub workflows: they call make targets or the README's commands, which everybody can
run, and use pinned actions.
"""

import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from fedtrain.contract import VERSION
from tests.support import docs

ROOT = Path(__file__).parents[2]
KIND = ROOT / ".github/workflows/kind.yaml"
WORKFLOWS = sorted((ROOT / ".github" / "workflows").glob("*.yaml"))
TARGETS = set(re.findall(r"^([a-z][a-z-]*):", (ROOT / "Makefile").read_text(), re.M))


def jobs(path: Path) -> Iterator[tuple[str, dict[str, Any]]]:
    """The jobs that have steps of their own, unlike those that call another workflow."""
    found = yaml.safe_load(path.read_text())["jobs"]
    yield from ((name, job) for name, job in found.items() if "uses" not in job)


@pytest.mark.parametrize("path", sorted(set(WORKFLOWS) - {KIND}), ids=lambda path: path.stem)
def test_every_command_is_a_target_of_make_that_exists(path: Path) -> None:
    commands = [step["run"] for _, job in jobs(path) for step in job["steps"] if "run" in step]
    assert commands
    for command in set(commands) - {".ci/free-disk"}:
        match = re.fullmatch(r'(?:\.ci/as-root )?make ([a-z-]+)( [A-Z]+=[\w.$"-]+)*', command)
        assert match is not None, command
        assert match[1] in TARGETS, command


@pytest.mark.parametrize("path", WORKFLOWS, ids=lambda path: path.stem)
def test_actions_are_pinned_and_rights_and_time_are_bounded(path: Path) -> None:
    document = yaml.safe_load(path.read_text())
    assert document["permissions"]["contents"] in ("read", "write")
    for name, job in jobs(path):
        assert 0 < job["timeout-minutes"] <= 180, name
    used = re.findall(r"uses: (?!\./)(.*)", path.read_text())
    assert used
    for action in used:  # an action must be pinned by its commit, since a tag can be moved
        assert re.fullmatch(r"[\w/-]+@[0-9a-f]{40} # v\d+\.\d+\.\d+", action), action


def test_every_job_that_runs_tests_fetches_the_released_versions() -> None:
    every = [job["steps"] for path in WORKFLOWS for _, job in jobs(path)]
    testing = [steps for steps in every if any("make test" in s.get("run", "") for s in steps)]
    assert testing
    for checkout, *_ in testing:
        assert checkout["with"]["fetch-depth"] == 0


@pytest.mark.parametrize("tier", ["release", "weekly"])
def test_a_workflow_runs_every_part_of_its_target(tier: str) -> None:
    (_, job), (_, cluster) = jobs(ROOT / f".github/workflows/test-{tier}.yaml")
    (parts,) = re.findall(rf"^{tier.upper()}_PARTS = (.+)$", (ROOT / "Makefile").read_text(), re.M)
    assert {*job["strategy"]["matrix"]["part"], "cluster"} == set(parts.split())
    assert job["steps"][-1]["run"] == f'make test-{tier} PART="$PART"'
    assert cluster["steps"][-1]["run"].endswith(f"make test-{tier} PART=cluster")


def test_a_release_waits_for_test_release_and_does_not_repeat_it() -> None:
    found = yaml.safe_load((ROOT / ".github/workflows/release.yaml").read_text())["jobs"]
    assert found["test"]["uses"] == "./.github/workflows/test-release.yaml"
    assert found["images"]["needs"] == "test"
    assert found["release"]["needs"] == ["test", "images"]
    assert found["release"]["steps"][-1]["run"] == 'make publish TESTED="$GITHUB_SHA"'


def test_the_name_of_a_tag_is_no_program(tmp_path: Path) -> None:
    evil = "v$(touch${IFS}" + f"{tmp_path}/shell)$(shell touch {tmp_path}/make)`touch {tmp_path}/x`"
    for path in WORKFLOWS:
        for _, job in jobs(path):
            assert all("${{" not in step.get("run", "") for step in job["steps"]), path
    tools = tmp_path / "bin"
    tools.mkdir()
    (tools / "gh").write_text('#!/bin/sh\necho "$3"\n')
    (tools / "gh").chmod(0o755)
    environment = {**os.environ, "TAG": evil, "PATH": f"{tools}:{os.environ['PATH']}"}
    command = ["make", "-s", "--no-print-directory", "publish", "-o", "release"]
    said = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True)
    assert said.stdout.strip() == evil
    assert [file.name for file in tmp_path.iterdir()] == ["bin"]


def test_images_have_lowercase_names_whatever_the_repository_is_called() -> None:
    environment = {**os.environ, "REGISTRY": "registry.example.com/Owner/FedTrain"}
    command = ["make", "-n", "images", "push"]
    said = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True)
    names = re.findall(r"registry\.example\.com/(\w+/\w+)/", said.stdout)
    assert set(names) == {"owner/fedtrain"}


def test_a_job_types_the_readmes_commands_for_kind() -> None:
    ((_, job),) = jobs(KIND)
    typed = [step["run"] for step in job["steps"] if "run" in step and "if" not in step]
    shown = docs.commands(ROOT / "README.md")
    assert typed == shown[shown.index("kind create cluster") :]


def test_clusters_start_as_root_on_the_runner_itself() -> None:
    every = [job for path in WORKFLOWS for _, job in jobs(path)]
    starting = [job for job in every if job["steps"][-1].get("run", "").endswith("cluster")]
    assert len(starting) == 3
    for job in starting:
        assert "container" not in job
        assert job["steps"][-1]["run"].startswith(".ci/as-root ")


def record_docker(folder: Path, *arguments: str) -> str:
    """The arguments with which make calls docker, one line for each call."""
    (folder / "docker").write_text('#!/bin/sh\necho "$@"\n')
    (folder / "docker").chmod(0o755)
    environment = {"PATH": f"{folder}:{os.environ['PATH']}"}
    return subprocess.check_output(["make", "-s", *arguments], cwd=ROOT, env=environment, text=True)


def test_kind_loads_the_image_that_make_builds(tmp_path: Path) -> None:
    (built,) = re.findall(r" -t (\S+)", record_docker(tmp_path, "image-controller"))
    assert f"kind load docker-image {built}" in docs.commands(ROOT / "README.md")


def test_each_published_name_joins_the_images_of_both_architectures(tmp_path: Path) -> None:
    job = dict(jobs(ROOT / ".github/workflows/images.yaml"))["images"]
    pushed, joined = [], []
    for entry in job["strategy"]["matrix"]["include"]:
        said = record_docker(tmp_path, "images", "push", f"SUFFIX={entry['architecture']}")
        built = re.findall(r" -t (\S+)", said)
        assert re.findall(r"^push (\S+)", said, re.M) == built
        pushed += built
    for line in record_docker(tmp_path, "push-index").splitlines():
        name, *sources = line.partition("--tag ")[2].split()
        assert name.endswith(f":{VERSION}")
        assert sources == [f"{name}-amd64", f"{name}-arm64"]
        joined += sources
    assert sorted(joined) == sorted(pushed) != []


def test_every_image_is_started_before_it_is_pushed(tmp_path: Path) -> None:
    job = dict(jobs(ROOT / ".github/workflows/images.yaml"))["images"]
    commands = [step.get("run", "").split() for step in job["steps"]]
    targets = [words[1] for words in commands if words[:1] == ["make"]]
    said = record_docker(tmp_path, *targets, "SUFFIX=arm64")
    started = re.findall(r"^run .* (\S+) python", said.partition("\npush ")[0], re.M)
    assert started == re.findall(r"^push (\S+)", said, re.M) != []
