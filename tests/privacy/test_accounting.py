"""Compares fedtrain's privacy accountant with Google's, and tests the plan of private steps."""

import math

import pytest

from fedtrain.privacy import accounting

pytestmark = pytest.mark.promise

# (noise, rate, steps, delta, epsilon), printed by google_figures.py with dp-accounting 0.6.0.
GOOGLE = [
    (0.6, 0.001, 10, 1e-05, 2.2563168),
    (0.6, 0.001, 3000, 1e-05, 3.21210064),
    (0.6, 0.032, 10, 1e-05, 5.63410738),
    (0.6, 0.032, 3000, 1e-05, 56.1081557),
    (0.6, 0.3333333333333333, 10, 1e-05, 19.9695472),
    (0.6, 0.3333333333333333, 3000, 1e-05, 2963.00147),
    (0.924, 0.001, 10, 1e-05, 0.737355667),
    (0.924, 0.001, 3000, 1e-05, 0.857473489),
    (0.924, 0.032, 10, 1e-05, 2.01623301),
    (0.924, 0.032, 3000, 1e-05, 16.288281),
    (0.924, 0.3333333333333333, 10, 1e-05, 9.77015563),
    (0.924, 0.3333333333333333, 3000, 1e-05, 673.171506),
    (1.3, 0.001, 10, 1e-05, 0.336485078),
    (1.3, 0.001, 3000, 1e-05, 0.379693927),
    (1.3, 0.032, 10, 1e-05, 0.901454872),
    (1.3, 0.032, 3000, 1e-05, 8.37761881),
    (1.3, 0.3333333333333333, 10, 1e-05, 5.62509101),
    (1.3, 0.3333333333333333, 3000, 1e-05, 267.768662),
    (2.1, 0.001, 10, 1e-05, 0.107213386),
    (2.1, 0.001, 3000, 1e-05, 0.132327464),
    (2.1, 0.032, 10, 1e-05, 0.308169523),
    (2.1, 0.032, 3000, 1e-05, 4.19074939),
    (2.1, 0.3333333333333333, 10, 1e-05, 2.80661392),
    (2.1, 0.3333333333333333, 3000, 1e-05, 93.7909067),
    (5.0, 0.001, 10, 1e-05, 0.0149444423),
    (5.0, 0.001, 3000, 1e-05, 0.0347295143),
    (5.0, 0.032, 10, 1e-05, 0.0762309028),
    (5.0, 0.032, 3000, 1e-05, 1.4922049),
    (5.0, 0.3333333333333333, 10, 1e-05, 0.928177838),
    (5.0, 0.3333333333333333, 3000, 1e-05, 23.6994725),
    (1.0, 0.01, 1000, 1e-06, 2.4366938),
    (1.1, 0.0043, 14000, 1e-05, 2.61305418),
    (0.8, 0.05, 40, 0.001, 3.28956103),
    (40.0, 0.1, 100, 1e-05, 0.0841647686),
    (200.0, 0.2, 50, 1e-07, 0.0295895269),
]


@pytest.mark.parametrize(("noise", "rate", "steps", "delta", "google"), GOOGLE)
def test_epsilon_is_that_of_google_with_the_same_orders(noise, rate, steps, delta, google):
    own = accounting.epsilon([(noise, rate, steps)], delta)
    assert own == pytest.approx(google, rel=1e-6)


def test_steps_that_are_counted_in_parts_spend_the_same():
    whole = accounting.epsilon([(1.3, 0.032, 3000)], 1e-5)
    assert accounting.epsilon([(1.3, 0.032, 1000)] * 3, 1e-5) == whole
    assert accounting.epsilon([(1.3, 0.032, 3000), (2.1, 0.032, 10)], 1e-5) > whole
    assert accounting.epsilon([], 1e-5) == 0


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("epsilon", "rate", "steps"),
    [(3, 0.032, 1760), (0.5, 0.1, 100), (8, 1 / 3, 12), (50, 0.01, 10), (1, 0.001, 10**6)],
)
def test_the_noise_is_the_least_that_suffices(epsilon, rate, steps):
    noise = accounting.calibrate_noise(epsilon, 1e-5, rate, steps)
    assert accounting.epsilon([(noise, rate, steps)], 1e-5) <= epsilon
    if noise > 0.2:
        less = noise - 0.0011
        assert accounting.epsilon([(less, rate, steps)], 1e-5) > epsilon


def test_a_plan_has_room_for_the_count_and_a_tenth_more_rounds():
    budget = {"epsilon": 3, "delta": 1e-5, "rounds": 50}
    plan = accounting.plan(budget, 2000, 64, 1)
    assert (plan.patients, plan.rate, plan.steps, plan.rounds) == (2000, 0.032, 32, 50)
    count = (accounting.count_noise(3, 1e-5), 1.0, 1)
    after = [
        accounting.epsilon([count, (plan.noise, plan.rate, 32 * rounds)], 1e-5)
        for rounds in (55, 56)
    ]
    assert after[0] <= 3 < after[1]
    assert plan.noise < 1.03 * accounting.calibrate_noise(3, 1e-5, plan.rate, 32 * 55)


@pytest.mark.parametrize(("count", "batch"), [(128, 64), (112, 56), (51, 25)])
def test_the_mean_batch_is_at_most_half_of_the_count(count, batch):
    plan = accounting.plan({"epsilon": 3, "delta": 1e-5, "rounds": 1}, count, 64, 5)
    assert (plan.patients, plan.rate) == (count, batch / count)
    assert plan.steps == math.ceil(5 * count / batch)


@pytest.mark.parametrize(
    ("change", "sentence"),
    [
        ({"patients": 49}, "49 people are too few for a privacy budget"),
        ({"batch": 0}, "batch=0 must be 1 or more"),
        ({"epochs": math.inf}, "epochs=inf must be a positive number"),
        ({"epochs": math.nan}, "epochs=nan must be a positive number"),
        (
            {"patients": 100_000},
            "delta 1e-05 is too large for about 100000 people; use a delta below",
        ),
    ],
)
def test_a_plan_that_cannot_be_names_the_number_to_change(change, sentence):
    budget = {"epsilon": 3, "delta": 1e-5, "rounds": 5}
    with pytest.raises(ValueError, match=sentence):
        accounting.plan(budget, **({"patients": 2000, "batch": 64, "epochs": 1} | change))
