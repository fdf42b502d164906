"""Tests that the container images have the packages that fedtrain requires, in the versions that
the tests use.
"""

import hashlib
import os
import re
import subprocess
import sys
import sysconfig
import tomllib
import zipfile
from pathlib import Path

import pytest

from fedoperator.common import container_command
from fedoperator.sites.records import account, container_storage
from tests.support.chart.documents import ROOT
from tests.support.pins import OTHER_SYSTEMS

DOCKERFILE = (ROOT / "Dockerfile").read_text()
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]


def normal(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name).lower()


def named(requirements: list[str]) -> set[str]:
    found = (re.match(r"[\w.-]+", requirement) for requirement in requirements)
    return {normal(match.group()) for match in found if match}


def stage(target: str) -> str:
    """The lines of one build stage in the Dockerfile."""
    (found,) = re.findall(rf"^FROM \S+ AS {target}\n(.*?)(?=^FROM |\Z)", DOCKERFILE, re.M | re.S)
    return found


def installed(target: str) -> set[str]:
    """The packages that pip installs in one build stage, from a file with hashes."""
    (file,) = re.findall(
        r"--require-hashes (?:\\\n +)?--requirement /opt/fedtrain/([\w.]+)", stage(target)
    )
    assert f"COPY requirements/{file} /opt/fedtrain/\n" in stage(target)
    assert len(re.findall(r"^[^#\n]*pip install", stage(target), re.M)) == 1
    lines = (ROOT / "requirements" / file).read_text().splitlines()
    return named([line for line in lines if line and line[0] not in " #"])


def test_the_controller_has_the_operators_dependencies_and_no_torch():
    extras = PROJECT["optional-dependencies"]
    assert "\nFROM packages AS controller\n" in DOCKERFILE
    assert "pip install" not in stage("controller")
    assert named(PROJECT["dependencies"] + extras["operator"]) <= installed("packages")
    assert named(extras["hub"]) <= installed("packages")
    assert installed("packages").isdisjoint({"torch", "transformers", "rich"})


def test_the_trainer_has_the_trainers_dependencies_and_no_kubernetes():
    extras = PROJECT["optional-dependencies"]
    assert "\nFROM torch AS trainer\n" in DOCKERFILE
    assert named(PROJECT["dependencies"] + extras["trainer"]) <= installed("torch")
    assert installed("torch").isdisjoint({"kopf", "kubernetes", "aiohttp", "pydantic"})


def test_the_image_of_the_recipes_adds_their_dependencies_to_the_trainers():
    assert "\nFROM torch AS recipes\n" in DOCKERFILE
    extras = PROJECT["optional-dependencies"]
    needed = named(extras["hf"] + extras["recipes"] + extras["private"] + extras["signing"])
    assert needed - {"fedtrain"} | installed("torch") <= installed("recipes")
    assert "trl" not in installed("recipes")


@pytest.mark.promise
@pytest.mark.parametrize("target", ["recipes", "recipes-cpu"])
def test_the_images_of_the_recipes_run_a_site_that_insists_on_a_volume(target):
    extras = PROJECT["optional-dependencies"]
    assert named(extras["operator"] + extras["local"]) - {"fedtrain"} <= installed("recipes")
    assert "\nCOPY operator/fedoperator " in stage(target)
    home, guard = f"{account.HOME_ENV}={container_command.HOME}", container_storage.CONTAINER_ENV
    assert f"\nENV {home} {guard}=1\n" in stage(target)
    assert DOCKERFILE.count(guard) == 2
    # Pods that name no command rely on the lack of an entry point.
    assert not re.search(r"^(VOLUME|ENTRYPOINT)", DOCKERFILE, re.M)


def run_cpu_install(folder: Path, wheel: str, pip: str) -> subprocess.CompletedProcess[str]:
    """Run the installation of recipes-cpu on folder/recipes.txt, with a shell command as pip."""
    command = re.findall(r"^RUN (.*)", stage("recipes-cpu").replace("\\\n", ""), re.M)[0]
    script = f"python3() {{ :; }}; pip() {{ {pip}; }}; " + command.replace("/opt/fedtrain", ".")
    variables = os.environ | {"TORCH_WHEEL": wheel}
    return subprocess.run(
        ["sh", "-c", script], cwd=folder, env=variables, capture_output=True, text=True, timeout=120
    )


def read_pins(file: Path) -> dict[str, str]:
    """Each package's lines, with its hashes."""
    blocks = re.findall(r"^\w.*\n(?: .*\n)*", file.read_text(), re.M)
    return {block.partition("==")[0]: block for block in blocks}


def test_the_image_without_cuda_keeps_all_other_pins(tmp_path):
    file = tmp_path / "recipes.txt"
    file.write_text((ROOT / "requirements/recipes.txt").read_text())
    before = read_pins(file)
    assert "TORCH_WHEEL" in run_cpu_install(tmp_path, "", pip=":").stderr
    assert run_cpu_install(tmp_path, "a-link", pip=":").returncode == 0
    kept = {name: pin for name, pin in before.items() if not re.search("cuda|nvidia|triton", name)}
    assert len(kept) < len(before)
    assert read_pins(file) == kept


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("fault", "said"),
    [
        (None, "Would install torch"),
        ("no hash", "Hashes are required"),
        ("hash", "DO NOT MATCH THE HASHES"),
        ("version", "ResolutionImpossible"),
    ],
)
def test_the_cpu_wheel_needs_its_hash_and_the_pinned_version(tmp_path, fault, said):
    pin = read_pins(ROOT / "requirements/recipes.txt")["torch"]
    (tmp_path / "recipes.txt").write_text(pin)
    version = "1.0" if fault == "version" else pin.split()[0].removeprefix("torch==")
    wheel = tmp_path / f"torch-{version}+cpu-py3-none-any.whl"
    with zipfile.ZipFile(wheel, "w") as archive:
        info = f"torch-{version}+cpu.dist-info"
        metadata = f"Metadata-Version: 2.1\nName: torch\nVersion: {version}+cpu\n"
        archive.writestr(f"{info}/METADATA", metadata)
        archive.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
    digest = "0" * 64 if fault == "hash" else hashlib.sha256(wheel.read_bytes()).hexdigest()
    link = wheel.as_uri() if fault == "no hash" else f"{wheel.as_uri()}#sha256={digest}"
    pip = f'"{sys.executable}" -m pip "$@" --dry-run --ignore-installed --no-index'
    result = run_cpu_install(tmp_path, link, pip)
    assert said in result.stdout + result.stderr
    assert (result.returncode == 0) == (fault is None)


def run_other_torch(
    verb: str, file: Path, pip: str = 'echo "$@"', **variables: str
) -> subprocess.CompletedProcess[str]:
    """Run other-torch.sh with a shell command as pip. tests/e2e/test_other_torch.py uses the real
    one, which downloads gigabytes."""
    script = f'python() {{ :; }}; pip() {{ {pip}; }}; . "$0"'
    command = ["sh", "-c", script, str(ROOT / "requirements/other-torch.sh"), verb, str(file)]
    variables["PATH"] = os.environ["PATH"]
    return subprocess.run(command, env=variables, capture_output=True, text=True, timeout=60)


@pytest.mark.parametrize(("image", "more"), [("trainer", []), ("recipes", ["torchvision==0.29.2"])])
def test_only_another_torch_comes_from_its_index_and_all_other_pins_stay(tmp_path, image, more):
    file = tmp_path / "pins.txt"
    file.write_text((ROOT / f"requirements/{image}.txt").read_text())
    before = read_pins(file)
    others = {"TORCHVISION": "0.29.2", "TORCH_INDEX": "an-index"}
    refused = run_other_torch("install", file, **others)
    assert refused.returncode != 0
    assert "TORCH:" in refused.stderr

    pinned, torch = run_other_torch("install", file, TORCH="2.15.0", **others).stdout.splitlines()
    assert "--require-hashes" in pinned
    assert "an-index" not in pinned
    allowed = PROJECT["optional-dependencies"]["trainer"]
    assert torch.split()[2:] == ["--index-url", "an-index", "torch==2.15.0", *allowed, *more]
    replaced = re.compile("torch|cuda|nvidia|triton")
    assert read_pins(file) == {name: before[name] for name in before if not replaced.match(name)}


def test_the_constraints_of_an_image_follow_its_torch(tmp_path):
    file = tmp_path / "constraints.txt"
    file.write_text("# pins\nnvidia-nvtx==13\npeft==1\nsympy==2\ntorch==2.15.0\ntorchvision==1\n")
    run_other_torch("constrain", file, "echo sympy==1; echo torch==2.15.0+cu130", TORCH="2.15.0")
    assert sorted(file.read_text().split()) == ["peft==1", "sympy==1", "torch==2.15.0+cu130"]
    for target in ("trainer", "recipes"):
        assert re.search(r"^ARG TORCH=.*other-torch.sh constrain", stage(target), re.M | re.S)


def test_only_the_command_line_of_make_chooses_another_torch():
    command = ["make", "-n", "images", "TORCH=2.15.0"]
    variables = os.environ | {"TORCH_INDEX": "of-another-tool"}
    said = subprocess.check_output(command, cwd=ROOT, env=variables, text=True, timeout=60)
    assert re.findall(r"--target (\w+) .*'TORCH=2.15.0'", said) == ["trainer", "recipes"]
    assert "TORCH_INDEX" not in said


def labels(target: str) -> dict[str, str]:
    return dict(re.findall(r'org\.opencontainers\.image\.(\w+)="([^"]*)"', stage(target)))


@pytest.mark.parametrize("target", ["controller", "trainer", "recipes", "recipes-cpu"])
def test_an_image_names_its_title_and_commit(target):
    said = labels(target)
    assert said["title"] == f"fedtrain/{target}"
    assert said["licenses"] == PROJECT["license"]
    given = {name: f"${name.upper()}" for name in ("version", "revision", "created", "source")}
    assert given.items() <= said.items()
    for name in given:
        assert re.search(rf"^ARG {name.upper()}=", stage(target), re.M)
        makefile = (ROOT / "Makefile").read_text()
        assert f"--build-arg {name.upper()}=" in makefile
    # The image's labels change with each commit, so they come last and invalidate no other layer.
    assert not re.search(r"^(RUN|COPY)", stage(target).partition("ARG VERSION")[2], re.M)


def test_the_tracker_has_a_name_of_its_own_and_the_controllers_other_labels():
    assert labels("tracker").keys() == {"title", "description"}
    assert labels("tracker")["title"] == "fedtrain/tracker"


def test_the_tracker_is_the_controller_with_the_clients_of_trackers():
    assert "\nFROM controller AS tracker\n" in DOCKERFILE
    assert named(PROJECT["optional-dependencies"]["tracking"]) <= installed("tracker")


def test_constraints_are_names_and_versions_and_nothing_else():
    lines = (ROOT / "constraints.txt").read_text().splitlines()
    pins = [line for line in lines if not line.startswith("#")]
    assert all(re.fullmatch(r"[\w.-]+==[\w.!]+", pin) for pin in pins)
    names = [normal(pin.partition("==")[0]) for pin in pins]
    assert len(names) == len(set(names))
    images = ("packages", "tracker", "torch", "recipes")
    assert set().union(*map(installed, images)) - OTHER_SYSTEMS <= set(names)


def test_the_context_holds_only_what_is_copied():
    allowed = {
        line[1:]
        for line in (ROOT / ".dockerignore").read_text().splitlines()
        if line.startswith("!")
    }
    copied = re.findall(r"^COPY (?!--from)(\S+) ", DOCKERFILE, re.M)
    assert all(any(c == one or c.startswith(f"{one}/") for c in copied) for one in allowed)
    for source in copied:
        assert any(source == one or source.startswith(f"{one}/") for one in allowed), source


def test_the_images_with_torch_have_a_compiler_and_find_a_mounted_driver():
    """tests/e2e/test_trainer_image.py builds the image, which takes too long for `.ci/run`."""
    lines = "\n".join(line for line in stage("torch").splitlines() if not line.startswith("#"))
    assert {"gcc", "libc6-dev", "libibverbs1", "ibverbs-providers"} <= set(lines.split())
    assert re.search(r"LD_LIBRARY_PATH=\S*/usr/local/nvidia/lib64", lines)
    assert "NVIDIA_VISIBLE_DEVICES" not in lines, "pods without GPUs would see all of the node's"


@pytest.mark.release
@pytest.mark.thorough
def test_all_images_have_the_bytecode_of_the_standard_library(tmp_path):
    assert "\nFROM common AS packages\n" in DOCKERFILE
    assert "\nFROM common AS torch\n" in DOCKERFILE
    (command,) = re.findall(r"^RUN (python3 .*)", stage("common").replace("\\\n", ""), re.M)
    path = os.pathsep.join([str(Path(sys.prefix, "bin")), os.defpath])
    # Only compileall writes bytecode now, and into a folder of this test.
    variables = {"PYTHONDONTWRITEBYTECODE": "1", "PYTHONPYCACHEPREFIX": str(tmp_path)}
    subprocess.run(["sh", "-c", command], env={"PATH": path, **variables}, check=True, timeout=600)
    compiled = tmp_path / Path(sysconfig.get_path("stdlib")).relative_to("/")
    for module in ("typing", "asyncio/tasks", "unittest/mock"):
        assert (compiled / f"{module}.{sys.implementation.cache_tag}.pyc").exists()


@pytest.mark.parametrize("target", ["controller", "trainer", "recipes", "recipes-cpu"])
def test_every_image_has_the_compiled_kernel(target):
    """tests/e2e/test_readme.py loads it in a pod."""
    assert "\nCOPY --from=kernel /kernel/ /opt/fedtrain/code/fedtrain/kernel/\n" in stage(target)


def test_any_user_can_write_to_the_working_directory_of_the_documented_images():
    assert "\nRUN chmod 1777 /workspace\n" in stage("common")
    texts = [DOCKERFILE, *(file.read_text() for file in ROOT.glob("examples/*/Dockerfile"))]
    assert set(re.findall(r"^WORKDIR (.*)", "".join(texts), re.M)) == {"/workspace"}
