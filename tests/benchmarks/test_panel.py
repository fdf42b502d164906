"""The panel's comparisons are fair, and its members get the records that it says."""

from collections import Counter
from pathlib import Path

import pytest

from benchmarks.panel import classifier, encoders, language_model, tables, topics
from benchmarks.panel.tables import Record, Table
from tests.support.init_command import _in_empty_folder, init, read_spec

__all__ = ["_in_empty_folder", "init"]  # fixtures

TABLE = Table(
    train=[Record(f"This is case {n}.", f"topic_{n % 25}") for n in range(2500)],
    test=[Record(f"This is test {n}.", f"topic_{n % 25}") for n in range(100)],
)


@pytest.mark.parametrize(
    "mixes", [topics.OWN_TOPICS, topics.OVERLAPPING, topics.SAME_MIX, topics.THOUSANDS]
)
def test_members_get_their_mixes_and_no_record_twice(mixes):
    deal = topics.deal_topics(TABLE, mixes, 1)
    for name, records in deal.members.items():
        counts = Counter(record.label for record in records)
        assert [counts[topic] for topic in deal.topics] == list(mixes[name])
    dealt = [record for records in deal.members.values() for record in records]
    assert len(set(dealt)) == len(dealt)
    assert {record.label for record in deal.test} == set(deal.topics)


def test_only_the_small_tagger_has_cancer_and_nobody_shares_a_sentence(tmp_path):
    cancer = "breast\tB-Disease\ncancer\tI-Disease\nor\tO\ngout\tB-Disease"
    sentences = [f"{n}\tO\n{cancer if n % 2 else 'gout\tB-Disease'}" for n in range(40)]
    (tmp_path / "ncbi-disease").mkdir()
    for part in ("train", "test"):
        (tmp_path / "ncbi-disease" / f"{part}.tsv").write_text("\n\n".join(sentences))
    sizes = {"large": 8, "middle": 4, "small": 2}
    encoders.write_diseases(sizes, tmp_path, tmp_path / "out", 1)
    texts = [(tmp_path / "out" / f"{name}.conll").read_text().strip() for name in sizes]
    assert len({one for text in texts for one in text.split("\n\n")}) == 14
    assert [text.count("-Cancer") for text in texts] == [0, 0, 4]
    assert [text.count("B-Disease") for text in texts] == [8, 4, 2]


def test_a_member_is_scored_on_its_own_mix_and_on_what_it_lacks():
    accuracies = [1.0, 0.6, 0.2, 0.4]
    assert topics.score_own_mix(accuracies, [30, 10, 0, 0]) == pytest.approx(0.9)
    assert topics.score_lacked(accuracies, [30, 10, 0, 0]) == pytest.approx(0.3)
    assert topics.score_lacked(accuracies, [1, 1, 1, 1]) is None


@pytest.mark.parametrize(("name", "wrong"), [("reviews-small", 0), ("reviews-noisy", 60)])
def test_a_fifth_of_a_noisy_tables_labels_are_wrong(name, wrong):
    dealt = classifier.deal_records(classifier.ROWS[name], TABLE.train, 1)
    right = dict(TABLE.train)
    assert (len(dealt), sum(label != right[text] for text, label, _ in dealt)) == (300, wrong)


@pytest.mark.parametrize("name", ["clinc", "same-mix", "equal", "thousands"])
def test_pooled_training_has_as_many_epochs_as_inits_project(init, name):
    row = language_model.ROWS[name]
    members = topics.deal_topics(TABLE, row.mixes, 1).members
    records = [(*record, member) for member, own in members.items() for record in own]
    tables.write_csv(Path("train.csv"), ("prompt", "completion", "member"), records)
    init("train.csv", "--split-by=member", *row.setup.flags)
    written = read_spec()
    assert written["rounds"] * written["recipe"]["epochs"] == pytest.approx(row.setup.epochs)
