"""The comparison of training together, alone and pooled is fair."""

import itertools

from benchmarks.gain import specialties


def test_no_category_of_diagnoses_is_both_learned_and_tested():
    parts = specialties.split_codes()
    assert (len(parts["validation"]), len(parts["test"])) == (200, 400)
    training = [code for name in specialties.HOSPITALS for code in parts[name]]
    assert len(set(training)) == len(training) > 800
    for one, other in itertools.combinations([training, parts["validation"], parts["test"]], 2):
        assert {code[:3] for code in one}.isdisjoint(code[:3] for code in other)
        assert (
            {code[0] for code in one} == {code[0] for code in other} == set(specialties.SPECIALTIES)
        )


def test_only_a_lead_beyond_chance_counts_as_a_gain():
    results = {
        name: specialties.Result(
            epochs=5, best_epoch=3.5, scores={"accuracy": accuracy, "loss": 0.2}
        )
        for name, accuracy in {"together": 0.8, "north": 0.6, "pooled": 0.78}.items()
    }
    *_, north, pooled = specialties.format_table(results, dict.fromkeys(results, 300)).splitlines()
    assert north.startswith("| north | 300 | 5 | 3.5 | 0.600 | 0.200 | gained")
    assert "| too close to tell" in pooled
    assert pooled.endswith("| 0.780 | 0.200 | too close to tell | -3.7 to +7.6 points |")
