"""Leaves the base model below an adapter out of checkpoints, because each process loads it anyway.

A checkpoint has the digests of the base's tensors, as they were when its process first called
`rnd.resume`. It leaves out those that still have this digest, and another process uses it only if
its own tensors have the same digests. Neither `requires_grad` nor torch's version counter could
replace hashing, since a script may train a tensor and then freeze it, or write to its `.data`. A
recipe does neither, so its frozen parameters are hashed only once in a process.
"""

from collections.abc import Collection, Iterator, Mapping
from typing import Any

import torch
from blake3 import blake3
from torch import Tensor, nn

from fedtrain.checkpoint.storage import CheckpointError
from fedtrain.distributed.collective import Ranks
from fedtrain.models.sharding import is_sharded
from fedtrain.models.tensor_names import named_tensors
from fedtrain.models.torch_module import reshard
from fedtrain.models.weights import Weights

_PIECE_BYTES = 1 << 24

Digests = Mapping[str, str]


class BaseTensors:
    """A model's tensors outside its adapter, for all rounds of a process; methods are collective.

    Names are those in a checkpoint, see `optimizer_tensors.model_tensors`.
    """

    def __init__(self, model: nn.Module, adapter: Weights, ranks: Ranks) -> None:
        self._model, self._adapter, self._ranks = model, adapter, ranks
        self._first: Digests | None = None
        self._always_saved: set[str] = set()
        self._constant: dict[str, str] | None = None
        self._scales: dict[str, list[str | None]] | None = None

    def trust_frozen(self) -> None:
        """Promise that nothing but a checkpoint changes the frozen parameters from now on."""
        if self._constant is None:
            self._constant = {}

    def always_save(self, tensors: Collection[Tensor]) -> None:
        """Save `tensors` in every checkpoint, because the next process may have other values."""
        ids = {id(tensor) for tensor in tensors}
        self._always_saved |= {name for name, tensor in self._list_tensors() if id(tensor) in ids}

    def begin(self) -> None:
        """Take the present values, on the first call only, for those that every process loads."""
        if self._first is None:
            self._first = self._hash_tensors()

    def describe(self) -> dict[str, Any]:
        """What a checkpoint records about the base; "left_out" names the tensors it leaves out."""
        assert self._first is not None
        now = self._hash_tensors()
        unchanged = {name for name, digest in now.items() if self._first.get(name) == digest}
        left_out = sorted(unchanged - self._always_saved)
        return {"digests": self._first, "left_out": left_out, "scales": self._hash_scales()}

    def check(self, saved: Mapping[str, Any]) -> None:
        """Raise CheckpointError unless the model has what a checkpoint lacks; see `describe`."""
        assert self._first is not None
        now, scales, then = self._hash_tensors(), self._hash_scales(), saved["digests"]
        if self._constant is not None:  # The checkpoint is about to overwrite all the others.
            self._constant = {
                n: self._constant[n] for n in self._constant.keys() & saved["left_out"]
            }
        different = [name for name in saved["left_out"] if now.get(name) != then[name]]
        # From now on, save what differs between processes, or such a script could never resume.
        self._first = {name: one for name, one in self._first.items() if then.get(name) == one}
        different += [name for name, one in saved["scales"].items() if scales.get(name) != one]
        if named := next(filter(None, self._ranks.gather(min(different, default=""))), None):
            raise CheckpointError(
                f"it was saved with other values of the frozen {named.removeprefix('model/')!r}; "
                "load the same base model in every process, and seed any random initialization"
            )

    def list_shared(self) -> list[Tensor]:
        """After `check`, the tensors with which this process and the checkpoint's began alike."""
        assert self._first is not None
        return [tensor for name, tensor in self._list_tensors() if name in self._first]

    def _list_tensors(self) -> Iterator[tuple[str, Any]]:
        reshard(self._model)
        seen = {id(tensor) for tensor in self._adapter.tensors().values()}
        for name, tensor, _ in named_tensors(self._model):
            if id(tensor) not in seen:
                seen.add(id(tensor))
                yield f"model/{name}", tensor

    def _hash_tensors(self) -> Digests:
        """The digests of the tensors that are readable and the same on all ranks.

        A sharded tensor is gathered, so that its digest does not depend on the number of ranks.
        """
        mine: dict[str, str | None] = dict(self._constant or {})
        frozen = set()
        for index, (name, tensor) in enumerate(self._list_tensors()):
            if isinstance(tensor, nn.Parameter) and not tensor.requires_grad:
                frozen.add(name)
            if name in mine:
                continue
            if not is_sharded(tensor):
                mine[name] = _hash(tensor)
                continue
            whole = tensor.detach().full_tensor()
            if index % self._ranks.world == self._ranks.rank:
                mine[name] = _hash(whole)
            del whole
        found: dict[str, str | None] = {}
        for theirs in self._ranks.gather(mine):
            for name, digest in theirs.items():
                found[name] = digest if found.get(name, digest) == digest else None
        digests = {name: digest for name, digest in found.items() if digest is not None}
        if self._constant is not None:
            self._constant = {name: digests[name] for name in digests.keys() & frozen}
        return digests

    def _hash_scales(self) -> dict[str, list[str | None]]:
        """The digests of what bitsandbytes needs to decode each weight.

        That is neither a parameter nor a buffer, so no checkpoint can restore it.
        """
        if self._scales is not None:
            return self._scales
        # The first forward pass moves the scales of 8-bit weights from the weight to its layer.
        layers: list[Any] = [
            m for m in self._model.modules() if hasattr(vars(m).get("state"), "SCB")
        ]
        moved = {id(layer.weight): layer.state.SCB for layer in layers}
        found = {}
        for name, tensor in self._list_tensors():
            if (state := getattr(tensor, "quant_state", None)) is not None:
                found[name] = [_hash(part) for part in state.as_dict(packed=True).values()]
            elif id(tensor) in moved and tensor.dtype == torch.int8:
                found[name] = [_hash(moved[id(tensor)] if tensor.SCB is None else tensor.SCB)]
        if self._constant is not None:
            self._scales = found
        return found


def _hash(tensor: Tensor) -> str | None:
    """The digest of a tensor on any device, or None if its values are not simply its bytes."""
    tensor = tensor.data
    is_plain = type(tensor) is Tensor and tensor.layout == torch.strided
    if not is_plain or tensor.is_meta or tensor.is_quantized:
        return None
    digest = blake3(f"{tensor.dtype} {list(tensor.shape)}".encode())
    if tensor.numel():
        for piece in torch.split(tensor.contiguous().view(-1).view(torch.uint8), _PIECE_BYTES):
            digest.update(piece.cpu().numpy().data)
    return digest.hexdigest()
