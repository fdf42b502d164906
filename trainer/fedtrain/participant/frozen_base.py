"""Checks that the base model below an adapter is the same everywhere, and that it stays frozen.

Only the adapter is averaged and exported, so the result is wrong if either does not hold.
"""

from typing import Any

import torch
from torch import Tensor

from fedtrain.checkpoint.base_tensors import BaseTensors
from fedtrain.distributed.error_sync import SyncedRanks
from fedtrain.errors import ContractError, DataError
from fedtrain.files.base_fingerprint import Fingerprint
from fedtrain.models.added_tokens import check_added_tokens
from fedtrain.models.frozen_changes import Baseline, has_changed, take_baselines
from fedtrain.models.frozen_parameters import BaseParameter, find_base_parameters, take_fingerprint
from fedtrain.models.sharding import is_sharded
from fedtrain.models.tensor_names import TensorSlot, named_slots
from fedtrain.models.torch_module import reshard
from fedtrain.models.weights import Weights

_LARGEST_BUFFER = 1 << 20
"""Buffers with more elements are not copied; some libraries keep quantized weights in buffers."""


class FrozenBase:
    """The tensors of a PeftModel outside its adapter, for all tasks of one process.

    All ranks must create it, and call its methods, together. wrapped: the model that the script
    passed to `rounds`, if that is not the PeftModel itself.
    """

    def __init__(
        self, model: Any, adapter: Weights, ranks: SyncedRanks, wrapped: Any = None
    ) -> None:
        self._model, self._adapter, self._ranks = model, adapter, ranks
        parameters = self._find_parameters()
        self.fingerprint = take_fingerprint(parameters, ranks)
        self.tensors = BaseTensors(model if wrapped is None else wrapped, adapter, ranks)
        # What an adapter replaces, such as a new head or the rows of new tokens, is often random.
        self.tensors.always_save([p.tensor for p in parameters if p.replaced_rows or not p.is_used])
        self._baselines: dict[str, Baseline] = {}
        exchanged = {id(tensor) for tensor in adapter.tensors().values()}
        self._buffers: dict[str, tuple[TensorSlot, Tensor]] = {
            name: (slot, tensor.detach().to("cpu", copy=True))
            for name, slot in named_slots(model.get_base_model())
            if not slot.is_parameter
            and (tensor := slot.tensor) is not None
            and id(tensor) not in exchanged
            and _is_small(tensor)
        }

    def check_exportable(self) -> None:
        """Raise ContractError (TokensNotExchanged) if the export would lack rows of new tokens."""
        base = self._model.get_base_model()
        self._ranks.on_all_ranks(lambda: check_added_tokens(base, self._find_parameters()))

    def compare(self, expected: Fingerprint) -> None:
        """Raise DataError (BaseModelMismatch) if the federation began with another base model."""
        common = [name for name in self.fingerprint if name in expected]
        different = [name for name in common if not self.fingerprint[name].matches(expected[name])]
        random = {*different, *_find_outliers(self.fingerprint, expected)}
        self.tensors.always_save([p.tensor for p in self._find_parameters() if p.name in random])
        if len(common) < len(expected):
            missing = min(expected.keys() - common)
            self._ranks.log(
                f"{len(expected) - len(common)} frozen tensors, such as {missing!r}, are absent or "
                "unreadable here, so they were not compared with the federation's base model"
            )
        if different and all(name.startswith("pooler.") for name in different):
            # Transformers gives a bare encoder a random pooler if its checkpoint has none, as
            # RoBERTa's does, and most scripts never use its output.
            self._ranks.log(
                f"the frozen {different[0]!r} differs between participants; if the script uses "
                "pooler_output, add 'pooler' to the adapter's modules_to_save"
            )
        elif different:
            raise DataError(
                "BaseModelMismatch",
                f"{len(different)} of {len(common)} frozen tensors, such as {different[0]!r}, "
                "differ from the base model that the federation began with; load the same model "
                "and revision everywhere, and name randomly initialized layers or tokens in the "
                "adapter's modules_to_save or trainable_token_indices",
            )

    def begin_round(self) -> None:
        """Remember the parameters for `check_unchanged`."""
        self._baselines = take_baselines(self._find_parameters(), self._ranks.rank)

    def on_resume(self, *, has_digests: bool) -> None:
        """Accept the frozen values of a checkpoint that another process initialized differently.

        has_digests: False for a checkpoint without digests of the base, which may differ anywhere.
        """
        ids = set(map(id, self.tensors.list_shared())) if has_digests else set()
        shared = {one.name for one in self._find_parameters() if id(one.tensor) in ids}
        kept = {
            name: one
            for name, one in self._baselines.items()
            if one.checksum is not None or name in shared
        }
        self.begin_round()
        self._baselines |= kept

    def check_unchanged(self) -> None:
        """Raise ContractError (TrainedOutsideAdapter) if the round changed a base parameter."""
        mine = [
            parameter.name
            for parameter in self._find_parameters()
            if parameter.is_plain
            and (before := self._baselines.get(parameter.name)) is not None
            and has_changed(parameter, before)
        ]
        changed = sorted({name for names in self._ranks.gather(mine) for name in names})
        if changed:
            more = f" (and {len(changed) - 1} more)" if len(changed) > 1 else ""
            raise ContractError(
                "TrainedOutsideAdapter",
                f"{changed[0]!r}{more} changed in this round, but only the adapter is exchanged "
                "and exported; name its layer in the adapter's modules_to_save, or keep it frozen",
            )

    def restore_buffers(self) -> None:
        """Undo changes of buffers, so that the model is measured as it will be exported."""
        changed = []
        for name, (slot, first) in self._buffers.items():
            now = slot.tensor
            if now is None or now.shape != first.shape:
                continue  # a cache that the model has replaced
            if not torch.equal(now.cpu().nan_to_num(), first.to(now.dtype).nan_to_num()):
                now.detach().copy_(first)
                changed.append(name)
        if changed:
            self._ranks.log(
                f"{len(changed)} buffers, such as {changed[0]!r}, changed outside the adapter and "
                "were reset; to train and exchange them, name their layers in modules_to_save"
            )

    def _find_parameters(self) -> list[BaseParameter]:
        reshard(self._model)
        return find_base_parameters(self._model, list(self._adapter.tensors().values()))


def _find_outliers(own: Fingerprint, expected: Fingerprint) -> list[str]:
    """The few tensors that differ slightly between two processes, as after resizing embeddings.

    If many differ, the processes have only loaded the model in different precisions.
    """
    alike = [
        name for name in own if name in expected and own[name].quantized == expected[name].quantized
    ]
    matrices = [name for name in alike if len(own[name].shape) > 1]
    inexact = [name for name in matrices if own[name].sums != expected[name].sums]
    return inexact if 2 * len(inexact) < len(matrices) else []


def _is_small(buffer: Tensor) -> bool:
    """Whether a buffer can be copied cheaply, and written in place."""
    return (
        buffer.layout == torch.strided
        and not (buffer.is_meta or is_sharded(buffer))
        and buffer.is_contiguous()
        and buffer.numel() <= _LARGEST_BUFFER
        and (buffer.dtype in (torch.float32, torch.float16, torch.bfloat16) or buffer.ndim == 0)
    )
