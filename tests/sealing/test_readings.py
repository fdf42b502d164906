"""The unmasking never sees an update's header, but still reports the trainers' readings."""

import numpy as np

from benchmarks.harness.sealed_federation import SealedFederation
from fedtrain.participant import recipe_reading


def test_a_sealed_update_without_a_reading_is_named(tmp_path, monkeypatch):
    names, delta = ("east", "north", "south"), {"w": np.full(8, 0.01, np.float32)}
    one = SealedFederation(folder=tmp_path, patch=monkeypatch, names=names, shapes={"w": (8,)})
    one.train("east", delta)
    with recipe_reading.lowest.set(4):
        one.train("north", delta)
        one.train("south", delta)
    one.gather(names)
    result = one.open_and_publish(candidates=tuple((name, 1) for name in names)).result
    assert (result["verdicts"], int(result["upToDate"], 16)) == ("...", 0b110)
