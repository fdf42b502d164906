"""Training steps with a privacy budget draw patients, clip gradients and add noise as the privacy
accountant assumes.

The statistical tests fail by chance less than once in a million runs.
"""

import math
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader

from fedtrain.distributed.collective import SingleRank
from fedtrain.privacy import randomness
from fedtrain.privacy.loader import Batch, PrivateLoader, Schedule
from fedtrain.privacy.mutation_check import MutationCheck
from fedtrain.privacy.optimizer import PrivateOptimizer
from fedtrain.privacy.patients import Patients
from fedtrain.privacy.per_sample_grads import SampleGradients
from tests.support.privacy.hospital import small_model

RARE = 5
"""A normally distributed number is more than this many standard deviations from its mean less than
once in a million draws.
"""


class Step:
    """One training step with clipped gradients but without noise; `gradients` holds the gradients
    that the optimizer got.
    """

    def __init__(self, model, mean_batch):
        self.model, self.schedule = model, Schedule(planned=1)
        self.samples = SampleGradients(model)
        self.optimizer = PrivateOptimizer(
            torch.optim.SGD(model.parameters(), lr=0.0),
            noise=0.0,
            batch=mean_batch,
            schedule=self.schedule,
            gradients=self.samples,
            mutations=MutationCheck(model, lambda: dict(model.named_parameters())),
            ranks=SingleRank(),
        )

    def train(self, x, y, *, last=True, counts=True):
        self.schedule.waiting = Batch(len(x), counts, last)
        nn.functional.cross_entropy(self.model(x), y).backward()
        self.optimizer.step()

    @property
    def gradients(self):
        return [parameter.grad.clone() for parameter in self.model.parameters()]


def convolutions():
    torch.manual_seed(3)
    return nn.Sequential(
        nn.Conv2d(1, 3, 3),
        nn.GroupNorm(1, 3),
        nn.ReLU(inplace=True),
        nn.Flatten(),
        nn.Linear(12, 2),
    )


class Tied(nn.Module):
    """A language model whose embedding is also its last layer."""

    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        self.words, self.norm = nn.Embedding(11, 6), nn.LayerNorm(6)
        self.last = nn.Linear(6, 11, bias=False)
        self.last.weight = self.words.weight

    def forward(self, x):
        return self.last(self.norm(self.words((5 + x).long().clamp(0, 10))).mean(1)) / 4


MODELS = {
    "linear": (small_model, (4,)),
    "convolutions": (convolutions, (1, 4, 4)),
    "tied": (Tied, (5,)),
}


@pytest.mark.parametrize("kind", MODELS)
def test_the_gradient_of_each_patient_is_clipped_alone_and_the_divisor_is_the_mean_batch(kind):
    model, shape = MODELS[kind][0](), MODELS[kind][1]
    lengths = torch.linspace(0.1, 5, 9).reshape(9, *[1] * len(shape))
    x, y = lengths * torch.randn(9, *shape), torch.arange(9) % 2
    wanted = [torch.zeros_like(parameter) for parameter in model.parameters()]
    norms = []
    for index in range(9):
        loss = nn.functional.cross_entropy(model(x[index : index + 1]), y[index : index + 1])
        alone = torch.autograd.grad(loss, list(model.parameters()))
        norms.append(math.sqrt(sum(float(part.square().sum()) for part in alone)))
        for total, part in zip(wanted, alone, strict=True):
            total += part / max(1.0, norms[-1]) / 20
    assert min(norms) < 1 < max(norms), "some gradients are clipped, and some are not"
    step = Step(model, mean_batch=20)
    step.train(x, y)
    for own, naive in zip(step.gradients, wanted, strict=True):
        torch.testing.assert_close(own, naive)


def test_a_step_in_several_batches_has_the_same_gradient():
    x, y = 5 * torch.randn(9, 4), torch.arange(9) % 2
    whole, parts = Step(small_model(), 20), Step(small_model(), 20)
    whole.train(x, y)
    parts.train(x[:4], y[:4], last=False)
    assert parts.schedule.taken == 0
    parts.train(x[4:], y[4:])
    assert parts.schedule.taken == 1
    for one, other in zip(whole.gradients, parts.gradients, strict=True):
        torch.testing.assert_close(one, other)


def test_the_record_of_an_empty_draw_does_not_count():
    step = Step(small_model(), 20)
    step.train(torch.randn(1, 4), torch.tensor([1]), counts=False)
    assert step.schedule.taken == 1
    assert not any(gradient.any() for gradient in step.gradients)


def test_steps_without_a_patient_are_taken_with_noise(hospital):
    sizes = []

    def body(net, optimizer, loader):
        for x, y in loader:
            sizes.append(len(x))
            before = net[0].weight.clone()
            nn.functional.cross_entropy(net(x), y).backward()
            optimizer.step()
            assert (before != net[0].weight).any()

    hospital.train(batch=1, epochs=0.5, body=body)  # about a third of the 60 steps draw no patient
    assert len(sizes) == hospital.ledger.lines[0].steps == 60
    assert min(sizes) == 1


def test_microbatches_split_each_step_and_keep_the_number_of_steps(hospital):
    sizes = []

    def body(net, optimizer, loader):
        assert len(loader) == 6
        for x, y in loader:
            sizes.append(len(x))
            nn.functional.cross_entropy(net(x), y).backward()
            optimizer.step()

    hospital.train(microbatch=3, body=body)
    assert max(sizes) == 3
    assert len(sizes) > 12
    assert hospital.receipt()["steps"] == 6


def test_the_noise_has_the_standard_deviation_of_the_ledger(hospital_with):
    hospital = hospital_with(nn.Linear(100, 100))

    def body(net, optimizer, loader):
        for x, _ in loader:
            (net(x.repeat(1, 25)) * 0).mean().backward()
            optimizer.step()

    hospital.train(body=body)  # the hospital trains by SGD with a learning rate of 0.1
    (line,) = hospital.ledger.lines
    deltas = np.concatenate([delta.ravel() for delta in hospital.update().values()])
    wanted = 0.1 * line.noise * math.sqrt(line.steps) / line.batch
    assert deltas.std() == pytest.approx(wanted, rel=RARE / math.sqrt(2 * deltas.size))
    assert abs(deltas.mean()) < RARE * wanted / math.sqrt(deltas.size)


def test_patients_are_drawn_independently_and_each_gives_one_of_its_records():
    owner = torch.arange(900) % 300 // torch.tensor([1, 2, 1]).repeat(300)
    patients, rate, draws = Patients(owner, 900, SingleRank()), 0.1, 2000
    assert patients.count == len(owner.unique())
    sizes, seen = [], torch.zeros(900)
    for _ in range(draws):
        drawn = patients.draw(rate)
        assert len(owner[drawn].unique()) == len(drawn)
        sizes.append(len(drawn))
        seen[drawn] += 1
    count = patients.count
    mean, variance = count * rate, count * rate * (1 - rate)
    assert abs(np.mean(sizes) - mean) < RARE * math.sqrt(variance / draws)
    # A sampler with batches of one size would have the variance 0.
    assert np.var(sizes) == pytest.approx(variance, rel=RARE * math.sqrt(2 / draws) * 1.1)
    for index in range(900):  # all records of a patient are drawn equally often
        chance = rate / int((owner == owner[index]).sum())
        deviation = math.sqrt(draws * chance * (1 - chance))
        assert abs(seen[index] - draws * chance) < 8 * deviation + 4


@pytest.mark.parametrize("microbatch", [None, 1, 3])
def test_ranks_divide_each_draw_and_get_equally_many_batches(microbatch):
    secret = randomness.create_generator(torch.device("cpu")).get_state()
    ids, batches = [f"patient {index // 2}" for index in range(40)], []
    for rank in range(3):
        ranks = SimpleNamespace(
            rank=rank, world=3, gather=lambda x: [x], broadcast=lambda _: secret
        )
        schedule = Schedule(planned=50)
        loader = PrivateLoader(
            source=DataLoader(range(40)),
            patients=Patients(ids, 40, ranks),
            schedule=schedule,
            gradients=SampleGradients(small_model()),
            ranks=ranks,
            rate=0.3,
            microbatch=microbatch,
        )
        batches.append([(records.tolist(), schedule.finish_batch()) for records in loader])
    alone = Patients(ids, 40, ranks)
    step = []
    for together in zip(*batches, strict=True):
        assert len({batch.last for _, batch in together}) == 1
        step += [record for records, batch in together if batch.counts for record in records]
        if together[0][1].last:
            assert sorted(step) == sorted(alone.draw(0.3).tolist())
            step = []


def test_the_whole_state_of_a_generator_comes_from_the_operating_system(monkeypatch):
    words = np.random.default_rng(0).integers(0, 2**32, 624, np.uint32)
    monkeypatch.setattr(randomness.os, "urandom", lambda size: words.tobytes()[:size])
    generator = randomness.create_generator(torch.device("cpu"))
    drawn = torch.randint(0, 2**24, (2000,), generator=generator)
    twister = np.random.MT19937()
    twister.state = {"bit_generator": "MT19937", "state": {"key": words, "pos": 624}}
    assert (drawn.numpy() == twister.random_raw(2000) % 2**24).all()


def test_a_generator_does_not_follow_from_the_public_seed():
    torch.manual_seed(7)
    one = torch.rand(4, generator=randomness.create_generator(torch.device("cpu")))
    torch.manual_seed(7)
    other = torch.rand(4, generator=randomness.create_generator(torch.device("cpu")))
    assert (one != other).all()
