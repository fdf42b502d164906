"""Adds a participant's share of the noise to its sum of clipped gradients, and masks the result.

A share is less noise than the budget needs, so it may only leave behind masks. This is the only
code that adds one, and it returns nothing unmasked. docs/decisions/privacy.md explains
why the rounding costs no privacy.
"""

import json
import math
from collections.abc import Iterator, Mapping

import numpy as np

from fedtrain.contract import ParticipantTask
from fedtrain.distributed.collective import SingleRank
from fedtrain.files.digest import digest_bytes
from fedtrain.files.layout import Array, Tiles
from fedtrain.files.schema import Schema
from fedtrain.identity.credentials import ParticipantIdentity
from fedtrain.identity.statements import digest_task
from fedtrain.models.weights import tile_ranges
from fedtrain.privacy.accounting import CLIP
from fedtrain.privacy.accounting.shares import plan_share
from fedtrain.privacy.dpsgd import randomness
from fedtrain.sealing import fixed_point
from fedtrain.sealing.masks import Masks


class ShareMasker:
    """One update with shared noise. The share follows from the task and the participant's roster.

    Args:
        schema: the global model's.
        sums: the sum of the clipped gradients of each trained tensor.

    Attributes:
        schema, seeds: as in `Masks`.
        bound, task: what the participant signs. A key holder opens only updates that agree in both.
    """

    def __init__(
        self,
        task: ParticipantTask,
        identity: ParticipantIdentity,
        schema: Schema,
        sums: Mapping[str, Tiles],
    ) -> None:
        self._share = share = plan_share(task, identity.roster)
        self._masks = Masks(task, identity, schema, SingleRank())
        self._noise = randomness.SecretStream(randomness.draw_key())
        self._sums = sums
        self.schema, self.seeds, self.bound = self._masks.schema, self._masks.seeds, share.bound
        # A tensor that only some participants train would get only their shares of the noise.
        agreed = [digest_task(task, schema), share.noise, share.minimum, share.colluders]
        self.task = digest_bytes(json.dumps([*agreed, sorted(sums)]).encode())

    def mask_tiles(self) -> Iterator[tuple[str, int, Array]]:
        """The tensor's name, the first element and the masked values of each tile of the update.

        Tensors that nobody trains get no noise, with which the server's optimizer would move them.
        """
        for spec in self.schema.tensors:
            if spec.name in self._sums:
                tiles = ((start, self._add_share(tile)) for start, tile in self._sums[spec.name])
            else:
                ranges = tile_ranges(math.prod(spec.shape))
                tiles = ((start, np.zeros(stop - start, np.uint32)) for start, stop in ranges)
            for start, integers in tiles:
                yield spec.name, start, self._masks.hide(spec.name, start, integers)

    def _add_share(self, values: Array) -> Array:
        noisy = self._noise.draw_normal(values.size) * (self._share.deviation * CLIP)
        noisy += values
        return fixed_point.round_and_wrap(noisy, self._share.scale)
