"""A checkpoint has few files, and none so large that writing it would take much host memory."""

import torch
from torch.distributed.checkpoint.state_dict_loader import load

from fedtrain.checkpoint import storage, tensor_writer
from fedtrain.distributed import collective


def test_small_tensors_share_files_and_a_large_one_has_its_own(tmp_path, monkeypatch):
    monkeypatch.setattr(tensor_writer, "_FILE_BYTES", 100 * 4096)
    tensors = {f"small{n}": torch.full((1024,), float(n)) for n in range(250)}
    tensors |= {"large": torch.arange(300 * 1024.0), "rate": torch.tensor(0.5)}
    ranks = collective.join(torch_model=True)
    written = storage._save_tensors(tmp_path, tensors, ranks)
    sizes = {file.name: file.stat().st_size for file in tmp_path.glob("*.distcp")}
    assert {name: size for name, (size, _) in written.items()} == sizes
    assert len(sizes) == 5
    assert sorted(sizes.values())[-2] < 1.5 * 100 * 4096  # each tensor has a header too
    loaded = {name: torch.zeros_like(tensor) for name, tensor in tensors.items()}
    storage._call_dcp(lambda **how: load(loaded, checkpoint_id=tmp_path, **how), ranks)
    torch.testing.assert_close(loaded, tensors, rtol=0, atol=0)
