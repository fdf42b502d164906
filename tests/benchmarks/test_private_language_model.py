"""The ten hospitals of the private benchmark, and the scores on a hospital's own mix of cases."""

from benchmarks.gain import specialties
from benchmarks.shared_noise import language_model, paired


def test_each_record_goes_to_one_hospital_and_mostly_to_a_specialist():
    codes = [f"{letter}{number}" for letter in specialties.SPECIALTIES for number in range(300)]
    dealt = language_model.deal_codes(codes)
    assert sorted(code for own in dealt.values() for code in own) == sorted(codes)
    for name, letters in language_model.HOSPITALS.items():
        assert 0.8 < sum(code[0] in letters for code in dealt[name]) / len(dealt[name]) < 1


def test_a_specialist_can_lose_on_the_common_records_and_win_on_its_own_mix():
    labels = ["heart"] * 100 + ["skin"] * 300
    alone = [paired.Answer(label, "heart") for label in labels]
    shared = [paired.Answer(label, label if n % 5 else "") for n, label in enumerate(labels)]
    table = paired.format_table({"Shared": shared}, alone, ["heart"] * 9 + ["skin"])
    assert table.splitlines()[2:] == [
        "| Shared | 0.800 | +49 to +61 | 0.800 | -17 to -3 |",
        "| Alone | 0.250 | | 0.900 | |",
    ]
