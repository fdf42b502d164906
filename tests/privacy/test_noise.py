"""The noise, the draws and the dropout masks of a private step are secret and cannot be replayed.

The statistical tests fail by chance less than once in a million runs.
"""

import math
import random

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader

from fedtrain.privacy.dpsgd import mechanism, randomness
from tests.support.privacy.hospital import FORMS, PATIENTS, records, watch_gradients

pytestmark = pytest.mark.promise


def record_noise(hospital):
    """The noisy sums that the optimizer gets in a round whose gradients are all zero."""
    sgd = torch.optim.SGD(hospital.model.parameters(), lr=0.0)
    seen = watch_gradients(sgd)
    hospital.train_by(
        "private", lambda net, r: 0 * net(r[0]).sum(), sgd, records(), batch=32, steps=2
    )
    return [32 * gradient.double().numpy() for gradient in seen]


def test_the_signs_of_the_noise_follow_no_linear_recurrence(hospital_with):
    """Any bit of a Mersenne Twister's outputs follows a recurrence of order 19,937, so that an
    update shows enough of them to compute the rest. Random bits need half their number."""
    noise, _ = record_noise(hospital_with(nn.Linear(4, 4 * 41_000, bias=False)))
    signs = np.signbit(noise[15::16]).tolist()  # torch makes normal numbers in blocks of 16
    assert measure_linear_complexity(signs) > 20_400


def measure_linear_complexity(bits):
    """The order of the shortest linear recurrence that gives the bits (Berlekamp and Massey)."""
    current, previous, order, shift, window = 1, 1, 0, 1, 0
    for place, bit in enumerate(bits):
        window = window << 1 | bit
        if (current & window).bit_count() & 1:
            current, before = current ^ previous << shift, current
            if 2 * order <= place:
                previous, order, shift = before, place + 1 - order, 0
        shift += 1
    return order


def test_a_noisy_sum_is_on_a_grid_of_about_a_thousandth_of_the_deviation(hospital_with):
    hospital = hospital_with(nn.Linear(4, 5000, bias=False).double())
    hospital.model.register_forward_pre_hook(lambda _, given: given[0].double())
    first, second = record_noise(hospital)
    spacing = np.diff(np.unique(first)).min()
    assert 500 < hospital.ledger.lines[0].noise / spacing < 2000
    assert not np.mod(first, spacing).any()
    assert abs(np.corrcoef(first, second)[0, 1]) < 5 / math.sqrt(first.size)


def test_the_noise_is_normal_also_in_its_tails_and_independent_within_pairs():
    count = 400_001
    drawn = randomness.SecretStream(randomness.draw_key()).draw_normal(count)
    assert (drawn.dtype, len(drawn)) == (np.float64, count)
    for edge in (-3.5, -2.0, -1.0, 0.0, 0.5, 2.0, 3.5):
        chance = (1 + math.erf(edge / math.sqrt(2))) / 2
        deviation = math.sqrt(count * chance * (1 - chance))
        assert abs(int((drawn < edge).sum()) - count * chance) < 6 * deviation
    squares = drawn**2
    for distance in (1, (count + 1) // 2):
        both = squares[:-distance], squares[distance:]
        assert abs(np.corrcoef(*both)[0, 1]) < 6 / math.sqrt(len(both[0]))


def test_noise_and_draws_have_no_other_source_than_their_keys(hospital, monkeypatch):
    monkeypatch.setattr(randomness, "draw_key", lambda: bytes(32))
    hospital.train(attempt=1)
    hospital.train(attempt=2, changes={"seed": 99})
    first, second = hospital.update(attempt=1), hospital.update(attempt=2)
    assert all((first[name] == second[name]).all() for name in first)


def draw_from_all():
    return torch.rand(2).sum().item(), np.random.rand(), random.random()


class Augmented:
    """A dataset that draws random numbers for each record, as data augmentation does."""

    def __len__(self):
        return PATIENTS

    def __getitem__(self, index):
        return torch.tensor([*draw_from_all(), 0.0])


def seed_all(*_):
    torch.manual_seed(7)
    np.random.seed(7)
    random.seed(7)


@pytest.mark.thorough
@pytest.mark.filterwarnings("ignore:.*fork")
@pytest.mark.parametrize("workers", [0, 1])
@pytest.mark.parametrize("form", FORMS)
def test_two_runs_with_one_seed_get_other_dropout_masks_and_augmentations(
    hospital_with, form, workers
):
    hospital = hospital_with(nn.Sequential(nn.Linear(4, 200), nn.Dropout(0.5)))
    data = DataLoader(Augmented(), num_workers=workers, worker_init_fn=seed_all)
    seen = []

    def loss(net, x):
        out = net(x)
        seen.append(((out != 0).tolist(), *draw_from_all(), *x[0, :3].tolist()))
        return out.sum()

    for attempt in (1, 2):
        sgd = torch.optim.SGD(hospital.model.parameters(), lr=0.0)
        given = {"batch": 30, "steps": 1, "microbatch": 1, "changes": {"seed": 7}}
        hospital.train_by(form, loss, sgd, data, attempt=attempt, **given)
    for column in zip(*seen, strict=True):
        # Two of the 32-bit numbers may be equal by chance, but a replay repeats a whole run.
        assert len(set(map(str, column))) >= len(seen) - 1


def test_under_vmap_each_record_of_each_run_has_a_mask_of_its_own(hospital_with, monkeypatch):
    monkeypatch.setattr(mechanism, "add_noise", lambda *_: None)
    monkeypatch.setattr(randomness, "draw_key", lambda: bytes(32))
    hospital = hospital_with(nn.Sequential(nn.Linear(4, 200, bias=False), nn.Dropout(0.5)))
    sgd = torch.optim.SGD(hospital.model.parameters(), lr=0.0)
    seen, calls = watch_gradients(sgd), []

    def loss(net, x):
        calls.append(x)
        return net(x).sum()

    for attempt in (1, 2):
        data = torch.ones(PATIENTS, 4)
        hospital.train_by("train_privately", loss, sgd, data, batch=40, steps=1, attempt=attempt)
    assert len(calls) == 2
    assert not torch.allclose(*seen)
    assert len(seen[0].unique()) > 2, "with one mask for all records, a weight gets all or nothing"


def test_the_whole_state_of_torchs_generator_comes_from_the_operating_system(monkeypatch):
    words = np.random.default_rng(0).integers(0, 2**32, 624, np.uint32)
    monkeypatch.setattr(randomness.os, "urandom", lambda size: words.tobytes()[:size])
    randomness.reseed_generators()
    drawn = torch.randint(0, 2**24, (2000,))
    twister = np.random.MT19937()
    twister.state = {"bit_generator": "MT19937", "state": {"key": words, "pos": 624}}
    assert (drawn.numpy() == twister.random_raw(2000) % 2**24).all()
