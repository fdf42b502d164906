"""The settings that `fedtrain init` chooses, whose effect a benchmark measures."""

import pytest

from fedoperator.cli.commands.init.tuning import choose_check, choose_tuning


def count_seen(recipe, records):
    """How many records the largest participant trains on in all rounds, counting repeated ones."""
    spec = choose_tuning(recipe, records, None)
    own = spec["recipe"]
    assert ("steps" in own) != ("epochs" in own)
    if "epochs" in own:
        return spec["rounds"] * own["epochs"] * max(records)
    assert type(own["steps"]) is int
    return spec["rounds"] * own["steps"] * own["batchSize"]


def test_a_head_takes_as_many_steps_on_a_small_table_and_reads_all_of_a_large_one():
    small, usual, large = (count_seen("TextClassification", [n, 5]) for n in (20, 2000, 10**6))
    assert small == usual
    assert large >= 10**6


@pytest.mark.parametrize(
    ("recipe", "epochs", "size"), [("TokenClassification", 3, 800), ("SFT", 1, 400)]
)
def test_a_slow_recipe_repeats_a_small_table_and_stops_early_on_a_large_one(recipe, epochs, size):
    assert count_seen(recipe, [10, 10]) > 10 * epochs
    assert count_seen(recipe, [size, size // 2]) == size * epochs
    assert count_seen(recipe, [10**4] * 2) == round(count_seen(recipe, [10**6] * 2)) < 10**4


@pytest.mark.parametrize("records", [[20, 5], [480, 120, 60], [640, 64], [10**5, 60]])
def test_a_tagger_counts_epochs_so_that_its_members_count_equally(records):
    assert 0 < choose_tuning("TokenClassification", records, None)["recipe"]["epochs"] <= 1


def test_a_tagger_with_few_records_trains_long_enough_for_its_smallest_member():
    assert count_seen("TokenClassification", [480, 120, 60]) > 6 * 480


@pytest.mark.parametrize("rounds", [3, 4, 5, 8, 12, 31])
def test_three_checked_models_remain(rounds):
    chosen = choose_check("SFT", [20, 50], rounds)
    every, kept = chosen["evaluation"]["every"], range(1, rounds + 1)[-chosen["keep"]["last"] :]
    assert len([number for number in kept if number % every == 0 or number == rounds]) == 3
    assert chosen["evaluation"]["memorization"]["records"] >= 20
    assert choose_check("SFT", [19, 50], rounds) == chosen
    assert choose_check("SFT", [19, 19], rounds) == {}
    assert choose_check("TextClassification", [20, 50], rounds) == {}
