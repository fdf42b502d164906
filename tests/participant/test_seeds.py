"""Seeds follow from the training's seed and the task, and a script's generators are secret."""

import random
from dataclasses import replace

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from fedtrain import rounds
from fedtrain.participant import recipe_reading, seeds
from fedtrain.participant.seeds import derive, reseed
from tests.support.participant.exchange import Exchange, Federation

NAMES = st.from_regex(r"\A[a-z]([-a-z0-9]{0,38}[a-z0-9])?\Z")
IDENTITIES = st.tuples(
    st.integers(0, 2**63), st.integers(0, 10_000), NAMES, st.none() | st.integers(0, 4096)
)


@given(IDENTITIES)
def test_a_seed_fits_every_generator_and_never_changes(
    identity: tuple[int, int, str, int | None],
) -> None:
    seed = derive(*identity)
    assert 0 <= seed < 2**32
    assert seed == derive(*identity)
    np.random.RandomState(seed)


@given(st.lists(IDENTITIES, min_size=2, max_size=50, unique=True))
def test_different_rounds_participants_and_ranks_have_different_seeds(
    identities: list[tuple[int, int, str, int | None]],
) -> None:
    # Seeds have 32 bits, so fifty of them collide once in three million draws. This test draws at
    # most 500 examples.
    assert len({derive(*identity) for identity in identities}) == len(identities)


def test_the_documented_formula_is_the_one_in_use() -> None:
    import hashlib

    digest = hashlib.sha256(b"fedtrain/7/3/north/1").digest()
    assert derive(7, 3, "north", 1) == int.from_bytes(digest[:4], "big")


def test_reseeding_makes_python_numpy_and_torch_repeat_themselves() -> None:
    import torch

    def draw() -> tuple[float, float, float]:
        reseed(5)
        return random.random(), float(np.random.rand()), float(torch.rand(()))

    assert draw() == draw()


def read_states() -> list[list[int]]:
    """The 624 words of the Mersenne Twisters of Python, numpy and torch."""
    import torch

    of_torch = torch.get_rng_state().numpy()[24 : 24 + 8 * 624].view(np.uint64)
    return [list(random.getstate()[1][:624]), list(np.random.get_state()[1]), of_torch.tolist()]


def has_small_seed(words: list[int]) -> bool:
    """Whether the third word follows from the second, as after a seed of 32 bits."""
    return words[2] == (1812433253 * (int(words[1]) ^ int(words[1]) >> 30) + 2) % 2**32


@pytest.mark.promise
@pytest.mark.parametrize("role", ["train", "fine_tune"])
def test_no_word_of_a_scripts_generators_follows_from_its_task(
    federation: Federation, role: str
) -> None:
    import torch

    federation.begin()
    runs, reported = [], set()
    for number in (1, 2):
        reseed(0)  # as at the top of a script
        assert has_small_seed(read_states()[2])
        task = getattr(federation.exchange, role)()
        federation.perform(replace(task, output=f"{task.output}{number}"))
        for rnd in rounds({"w": np.zeros(4, np.float32)}, evaluate=lambda _: {"loss": 1.0}):
            runs.append(read_states())
            reported.add(torch.initial_seed())
            rnd.submit(samples=1)
    assert len(reported) == 2
    for one, other in zip(*runs, strict=True):
        assert np.equal(one, other).sum() <= 1  # the first word of Python and numpy is fixed
        assert not has_small_seed(one)


DRAWS = """\
import random, sys
import numpy as np
from fedtrain import rounds

random.seed(0)
np.random.seed(0)
for rnd in rounds({"w": np.zeros(4, np.float32)}):
    assert "torch" not in sys.modules
    rnd.submit(samples=1, metrics={"python": random.random(), "numpy": np.random.random()})
"""


@pytest.mark.promise
@pytest.mark.processes
def test_the_generators_are_secret_without_torch_too(exchange: Exchange) -> None:
    exchange.publish_initial(DRAWS)
    drawn = set()
    for task in (exchange.train(), exchange.train(attempt=2)):
        assert exchange.run(DRAWS, task).code == 0
        drawn |= set(exchange.receipt(task).metrics.values())
    assert len(drawn) == 4


def test_one_key_gives_the_same_states_and_a_recipe_needs_none() -> None:
    key = seeds.draw_key()
    states = []
    for _ in range(2):
        seeds.hide(key)
        states.append(read_states())
        with recipe_reading.lowest.set(1):
            seeds.reset(5)
        states.append(read_states())
    assert states[0] == states[2] != states[1] == states[3]


def test_a_restored_secret_state_continues_and_does_not_count_as_seeded() -> None:
    import torch

    seeds.reset(5)
    saved, expected = seeds.get_rng_states(), torch.rand(3)
    seeds.reset(5)
    seeds.set_rng_states(saved)
    assert torch.equal(torch.rand(3), expected)
    assert not seeds.is_torch_seeded()
    torch.manual_seed(5)
    seeds.set_rng_states(seeds.get_rng_states())
    assert seeds.is_torch_seeded()
