"""`python -m fedtrain.patch` rebuilds the coordinator's model, or says who is to blame."""

import dataclasses
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from fedtrain.contract import MANIFEST_FILE, MODEL_FILE, PATCH_FILE, PatchExit
from fedtrain.patch.__main__ import main
from fedtrain.verify import verify_model
from tests.support.aggregation.kill_points import forked
from tests.support.aggregation.patches import (
    INT2,
    PatchedTraining,
    hash_files,
    read_model,
    to_bytes,
)
from tests.support.tiers import for_release


@dataclasses.dataclass
class Site:
    """A site with the initial model, three patches and the manifest of the model that they give."""

    old: Path
    new: Path
    patches: list[Path]
    digest: str

    @property
    def arguments(self):
        return [*map(str, (self.old, self.new, *self.patches)), "--digest", self.digest]


@pytest.fixture(scope="module")
def training(tmp_path_factory):
    training = PatchedTraining(tmp_path_factory.mktemp("exchange"), download=INT2)
    for _ in range(3):
        training.run_round()
    return training


@pytest.fixture
def site(training, tmp_path):
    (tmp_path / "new").mkdir()
    manifest = dataclasses.replace(training.manifest, digest=training.digest)  # as the gateway's
    (tmp_path / "new" / MANIFEST_FILE).write_text(manifest.to_json())
    patches = [
        shutil.copytree(training.root / patch.folder, tmp_path / f"patch-{patch.round}")
        for patch in training.list_patches()
    ]
    old = shutil.copytree(training.initial, tmp_path / "old")
    return Site(old, tmp_path / "new", patches, training.digest)


def flip(path, at):
    data = bytearray(path.read_bytes())
    data[at] ^= 0x55
    path.write_bytes(data)


def replace_with_link(path):
    path.symlink_to(path.rename(path.with_name("moved")))


def change_json(path, **fields):
    path.write_text(json.dumps(json.loads(path.read_text()) | fields))


def describe(site, **fields):
    change_json(site.patches[1] / "patch.json", **fields)


BAD_PATCHES = {
    "a changed value": lambda site: flip(site.patches[1] / PATCH_FILE, -2000),
    "a truncated file": lambda site: os.truncate(site.patches[0] / PATCH_FILE, 3000),
    "a missing file": lambda site: (site.patches[2] / PATCH_FILE).unlink(),
    "a link": lambda site: replace_with_link(site.patches[0] / PATCH_FILE),
    "a gap in the chain": lambda site: site.patches.pop(1),
    "a chain that ends early": lambda site: site.patches.pop(),
    "another codec": lambda site: describe(site, codec={"name": "Int4"}),
    "a line break in a codec": lambda site: describe(site, codec={"name": "Int2", "a\nb": 1}),
    "a later version": lambda site: describe(site, version=2),
    "a file elsewhere": lambda site: describe(site, files={f"../patch-1/{PATCH_FILE}": 1}),
    "no manifest": lambda site: (site.new / MANIFEST_FILE).unlink(),
    "another manifest": lambda site: shutil.copy(site.old / MANIFEST_FILE, site.new),
    "a text elsewhere": lambda site: change_json(site.new / MANIFEST_FILE, files={"../a.txt": ""}),
}
DAMAGED_MODELS = {
    "a changed parameter": lambda site: flip(site.old / MODEL_FILE, 5003),
    "a changed frozen tensor": lambda site: flip(site.old / MODEL_FILE, -100),
    "a truncated file": lambda site: os.truncate(site.old / MODEL_FILE, 5000),
    "a changed schema": lambda site: flip(site.old / "schema.json", 30),
    "a changed text": lambda site: (site.old / "config.json").write_text("{}"),
    "no model": lambda site: shutil.rmtree(site.old),
    "an older model": lambda site: site.patches.pop(0),
    "a linked folder": lambda site: replace_with_link(site.old),
    "a linked model": lambda site: replace_with_link(site.old / MODEL_FILE),
    "a linked schema": lambda site: replace_with_link(site.old / "schema.json"),
    "a linked text": lambda site: replace_with_link(site.old / "config.json"),
    "a hard link": lambda site: os.link(site.old / MODEL_FILE, site.old / "other"),
}


def test_a_chain_gives_the_files_of_the_coordinator(training, site):
    before = hash_files(site.old)
    assert main(site.arguments) == PatchExit.OK
    assert verify_model(site.new, site.digest) == site.digest
    found, wanted = hash_files(site.new), hash_files(training.folder)
    del found[MANIFEST_FILE], wanted[MANIFEST_FILE], wanted["server.safetensors"]
    assert found == wanted
    assert hash_files(site.old) == before


def test_a_sharded_model_becomes_one_file(tmp_path):
    training = PatchedTraining(tmp_path / "exchange", shards=2)
    training.run_round()
    old = training.folder
    training.run_round()
    shutil.copy(training.folder / MANIFEST_FILE, tmp_path)
    patch = training.root / training.list_patches()[-1].folder
    assert main(Site(old, tmp_path, [patch], training.digest).arguments) == PatchExit.OK
    assert to_bytes(read_model(tmp_path / MODEL_FILE)) == to_bytes(read_model(training.folder))


@pytest.mark.parametrize(
    ("harm", "code"),
    [
        pytest.param(harm, code, id=f"{code.name}: {name}")
        for code, harms in {
            PatchExit.BAD_PATCH: BAD_PATCHES,
            PatchExit.DAMAGED_MODEL: DAMAGED_MODELS,
        }.items()
        for name, harm in harms.items()
    ],
)
def test_a_failure_names_its_cause_in_one_line_and_leaves_no_model(site, capsys, harm, code):
    harm(site)
    before = hash_files(site.old)
    capsys.readouterr()
    assert main(site.arguments) == code
    (line,) = capsys.readouterr().err.splitlines()
    assert line.startswith(code.name.lower().replace("_", " "))
    assert {path.name for path in site.new.iterdir()} <= {MANIFEST_FILE}
    assert hash_files(site.old) == before


def test_links_among_the_leftovers_are_not_written_through(site):
    before = hash_files(site.old)
    for name in (MODEL_FILE, f".tmp-{MODEL_FILE}", "config.json"):
        (site.new / name).symlink_to(site.old / MODEL_FILE)
    assert main(site.arguments) == PatchExit.OK
    assert hash_files(site.old) == before


def test_the_old_model_is_never_the_output(site):
    shutil.copy(site.new / MANIFEST_FILE, site.old)
    before, site.new = hash_files(site.old), site.old
    assert main(site.arguments) == 2
    assert hash_files(site.old) == before


@pytest.mark.processes
def test_an_open_folder_is_used_even_if_its_name_leads_elsewhere(site):
    fd = os.open(site.old, os.O_RDONLY)
    site.old.rename(site.old.with_name("moved"))
    command = [sys.executable, "-P", "-m", "fedtrain.patch", ".", "new", *site.arguments[2:]]
    try:
        subprocess.run(
            [*command, "--base-fd", str(fd)],
            pass_fds=[fd],
            cwd=site.new.parent,
            check=True,
            timeout=60,
        )
    finally:
        os.close(fd)
    assert verify_model(site.new) == site.digest


@pytest.mark.processes
def test_a_file_that_cannot_be_written_is_the_disks_fault(site):
    limit = "import resource; resource.setrlimit(resource.RLIMIT_FSIZE, (4096, 4096))"
    program = f"{limit}; from fedtrain.patch.__main__ import main; raise SystemExit(main())"
    command = [sys.executable, "-B", "-c", program]
    ended = subprocess.run(
        [*command, *site.arguments], capture_output=True, timeout=60, check=False
    )
    assert ended.returncode == PatchExit.DISK, ended.stderr
    assert len(ended.stderr.splitlines()) == 1
    assert [path.name for path in site.new.iterdir()] == [MANIFEST_FILE]


@for_release
@pytest.mark.processes
def test_a_kill_at_any_change_leaves_no_model_and_the_next_run_succeeds(site, tmp_path):
    manifest, before = site.new, hash_files(site.old)
    for kill in range(1, 100):
        site.new = shutil.copytree(manifest, tmp_path / f"killed-{kill}")
        with forked(lambda: main(site.arguments), kill) as wait:
            if (code := wait()) == 0:
                break
        assert code == -9
        assert not (site.new / MODEL_FILE).exists()
        assert main(site.arguments) == PatchExit.OK
        assert verify_model(site.new) == site.digest
        assert not list(site.new.glob(".tmp-*"))
    assert 10 < kill < 99
    assert hash_files(site.old) == before
