"""Exports a model that Lightning Fabric has wrapped, and starts another training from it."""

from collections.abc import Callable
from pathlib import Path

import pytest
import torch
from safetensors.torch import load_file
from torch import nn

from fedtrain import export
from fedtrain.aggregation.storage.checkpoint_import import import_model
from fedtrain.contract import MODEL_FILE, ImportTask, ModelRef
from fedtrain.files.model_history import find_history
from tests.support.models.adapters import Training


class FabricLayout(nn.Module):
    """Holds a model as Fabric does. Only a release test installs the real one."""

    def __init__(self, inner: nn.Module) -> None:
        super().__init__()
        self._forward_module = self._original_module = inner


def check_round_trip(
    wrap: Callable[[nn.Sequential], nn.Module], folder: Path, patch: pytest.MonkeyPatch
) -> None:
    torch.manual_seed(0)
    plain = nn.Sequential(nn.Linear(2, 3), nn.BatchNorm1d(3))
    model = wrap(plain)
    first = Training(folder / "first", patch)
    first.begin(model)
    first.train("north", model, lambda: plain[1].bias.data.add_(1))
    first.aggregate()
    assert any("_forward_module." in name for name in load_file(first.folder / MODEL_FILE))
    exported = export.export(first.folder, folder / "export")
    torch.testing.assert_close(load_file(exported), dict(plain.state_dict()))
    assert find_history(exported), "the history must have the digest of the renamed tensors"

    second = Training(folder / "second", patch)
    task = ImportTask(
        training="digits",
        uid="0123-4567",
        round=0,
        attempt=1,
        source=str(exported),
        output="global/0/1",
    )
    imported = import_model(task, second.exchange.root)
    second.exchange.model = ModelRef(path=task.output, digest=imported.result["digest"])
    plain[1].bias.data.zero_()
    second.train("north", model, lambda: plain[1].bias.data.add_(1), proximal=0.1)
    second.aggregate()
    assert load_file(second.folder / MODEL_FILE)["1.bias"].tolist() == [2, 2, 2]
