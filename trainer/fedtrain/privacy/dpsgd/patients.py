"""The patients of a participant, and the records of each patient.

All ranks share one secret random generator, so they draw the same patients, and divide them in the
same way, without exchanging messages.

Errors name no id and no count, because their text reaches logs and the training's status.
"""

import hashlib
from collections.abc import Iterable
from typing import Any

import numpy as np
from numpy.typing import NDArray

from fedtrain.distributed.collective import Ranks
from fedtrain.errors import DataError
from fedtrain.privacy.dpsgd import randomness


class Patients:
    """The patients that a step may draw; collective. count: number of patients.

    ids: the patient's id for each record, or None if no patient has two records. records: number of
    records in the data. Raises DataError (BadPatients) if the ids do not fit the records, or differ
    between ranks.
    """

    def __init__(self, ids: Iterable[Any] | None, records: int, ranks: Ranks) -> None:
        if ids is None:
            numbers, digest = np.arange(records), str(records)
        else:
            numbers, digest = _number_patients(ids, records)
        for rank, other in enumerate(ranks.gather(digest)):
            if other != digest:
                message = f"rank {ranks.rank} and rank {rank} have different patients="
                raise _bad_patients(f"{message}; pass all data to every rank, in the same order")
        self.count = int(numbers.max()) + 1 if records else 0
        self._sizes = np.bincount(numbers, minlength=self.count)
        self._starts = self._sizes.cumsum() - self._sizes
        self._records = numbers.argsort(kind="stable")
        self._world = ranks.world
        self._stream = randomness.SecretStream(ranks.broadcast(randomness.draw_key()))

    def draw(self, rate: float) -> NDArray[np.int64]:
        """Draw patients with probability `rate`; return a random record of each drawn patient."""
        drawn = self._stream.draw_subset(self.count, rate)
        starts, sizes = self._starts[drawn], self._sizes[drawn]
        which = self._stream.draw_uniform(len(sizes)) * sizes
        positions: NDArray[np.int64] = starts + np.minimum(which.astype(np.int64), sizes - 1)
        return self._records[positions]

    def divide(self, records: list[int]) -> list[list[int]]:
        """Give each record to a random rank, whatever the others get; return each rank's records.

        Ranks may round differently, and a crafted model can make a gradient depend on the last bit.
        If they took turns, one more patient would then change the gradients of all later ones.
        """
        if self._world == 1:
            return [records]
        chosen = (self._stream.draw_uniform(len(records)) * self._world).astype(np.int64)
        return [np.compress(chosen == rank, records).tolist() for rank in range(self._world)]


def _number_patients(ids: Iterable[Any], records: int) -> tuple[NDArray[np.int64], str]:
    """Give each patient a number; return the number for each record, and a digest of all ids."""
    given = list(ids.tolist() if hasattr(ids, "tolist") else ids)
    if len(given) != records:
        how = "more" if len(given) > records else "fewer"
        raise _bad_patients(
            f"patients= has {how} ids than there are records; pass one id per record"
        )
    numbers: dict[Any, int] = {}
    for each in given:
        if not isinstance(each, str | bytes | int | float | np.generic) or each != each:
            what = "NaN" if isinstance(each, float | np.floating) else type(each).__name__
            raise _bad_patients(f"patients= has an id that is a {what}; use strings or integers")
        numbers.setdefault(each, len(numbers))
    digest = hashlib.sha256("\n".join(map(repr, given)).encode("utf-8", "surrogatepass"))
    return np.array([numbers[each] for each in given], np.int64), digest.hexdigest()


def _bad_patients(message: str) -> DataError:
    return DataError("BadPatients", message)
