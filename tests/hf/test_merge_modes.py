"""A merged model can be saved on a share whose files all have one fixed mode."""

import errno
import os

from fedtrain.hf import merge
from tests.support.recipes.sft import a_model


def test_a_share_that_refuses_chmod_takes_the_model(tmp_path, monkeypatch):
    def refuse(*_, **__):
        raise PermissionError(errno.EPERM, os.strerror(errno.EPERM))

    monkeypatch.setattr(os, "chmod", refuse)
    before = os.umask(0o077)  # gives all files the mode that safetensors chooses
    try:
        merge._save(a_model(), tmp_path, "fp32")
    finally:
        os.umask(before)
    assert (tmp_path / "model.safetensors").stat().st_size
