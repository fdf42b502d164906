"""The output's folder appears whole or not at all, and replaces nothing."""

import errno
import json
import os
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch

from fedtrain import contract
from fedtrain.errors import ContractError, ExchangeError
from fedtrain.output import writer
from tests.support.models.checkpoints import a_checkpoint, adapt, train
from tests.support.models.language_model import TOKENS


def a_task(folder: Path, **changes) -> contract.OutputTask:
    digest = json.loads((folder / contract.MANIFEST_FILE).read_text())["digest"]
    task = contract.OutputTask(
        training="digits",
        uid="1a2b",
        round=0,
        attempt=1,
        claim="models",
        model=contract.ModelRef(path=folder.name, digest=digest),
        path="team/digits",
        merge=False,
        dtype="fp32",
        card=contract.TrainingFacts(name="digits"),
    )
    return replace(task, **changes)


@pytest.fixture
def write(a_training, tmp_path):
    """Writes a small model to the volume, with a task that has the given changes."""
    folder = a_training().begin({"w": np.ones(3, np.float32)})
    return lambda **changes: writer.write_output(
        a_task(folder, **changes), folder.parent, tmp_path / "volume", None
    )


def read_all(folder: Path) -> dict[str, bytes]:
    files = (path for path in folder.rglob("*") if path.is_file())
    return {str(path.relative_to(folder)): path.read_bytes() for path in files}


def test_a_repeated_task_finds_its_output_and_any_user_can_read_it(write, tmp_path):
    out = tmp_path / "volume/team/digits"
    out.mkdir(parents=True)
    write()
    first, inode = read_all(tmp_path / "volume"), out.stat().st_ino
    write(attempt=2)
    assert (read_all(tmp_path / "volume"), out.stat().st_ino) == (first, inode)
    assert all(path.stat().st_mode & 0o004 for path in (out, *out.iterdir()))
    listed = [line.split()[1] for line in (out / "SHA256SUMS").read_text().splitlines()]
    assert listed == ["README.md", "fedtrain-history.json", "model.safetensors"]


@pytest.mark.parametrize("other", [{"uid": "another"}, {"dtype": "bf16"}])
def test_another_output_is_never_overwritten(write, tmp_path, other):
    write(**other)
    before = read_all(tmp_path / "volume")
    with pytest.raises(ContractError) as caught:
        write()
    assert (caught.value.reason, read_all(tmp_path / "volume")) == ("OutputExists", before)


def test_a_full_volume_is_named_and_left_clean(write, tmp_path, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    # tests/e2e/test_output.py fills a real volume, which needs root.
    monkeypatch.setattr(writer.model_card, "write_card", fail)
    with pytest.raises(ExchangeError) as caught:
        write()
    assert (caught.value.reason, read_all(tmp_path / "volume")) == ("OutputFull", {})


def test_an_attempt_that_a_later_one_has_overtaken_publishes_nothing(write, tmp_path, monkeypatch):
    export = writer.export.export

    def lose_folder_and_continue(model, out, *options):
        writer._remove_leftovers(out.parent, ".tmp-1a2b-")
        export(model, out, *options)

    monkeypatch.setattr(writer.export, "export", lose_folder_and_continue)
    with pytest.raises(ContractError, match="taken over"):
        write()
    assert read_all(tmp_path / "volume") == {}


def test_only_the_leftovers_of_the_same_training_are_removed(write, tmp_path):
    for name in (".tmp-1a2b-killed", ".tmp-other-running"):
        (tmp_path / "volume/team" / name).mkdir(parents=True)
    write()
    assert sorted(os.listdir(tmp_path / "volume/team")) == [".tmp-other-running", "digits"]


@pytest.mark.thorough
def test_a_merged_output_computes_what_the_adapter_did(a_training, tmp_path, monkeypatch):
    from transformers import AutoModelForCausalLM

    monkeypatch.setenv(contract.BASE_ENV, str(tmp_path / "base"))
    model = adapt(base := a_checkpoint(tmp_path / "base"))
    folder = train(a_training(), model, tmp_path)
    writer.write_output(a_task(folder, merge=True), folder.parent, tmp_path, str(base))
    merged = AutoModelForCausalLM.from_pretrained(tmp_path / "team/digits")
    torch.testing.assert_close(merged(TOKENS).logits, model(TOKENS).logits)
    assert "AutoModelForCausalLM" in (tmp_path / "team/digits/README.md").read_text()
