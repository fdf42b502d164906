"""`fedtrain site answers` joins the sample answers of a site's models."""

from dataclasses import replace

import pytest

from fedoperator.cli.main import main
from fedtrain.contract import PASSAGES_FILE, SCRATCH_ENV, Role, output_folder
from fedtrain.contract.answer_files import Sample
from fedtrain.participant.sample_answers import SampleAnswers
from tests.support.participant.exchange import Exchange


@pytest.fixture
def save(tmp_path, monkeypatch):
    """Writes samples as the evaluation in a task of some role does."""
    monkeypatch.setenv(SCRATCH_ENV, str(tmp_path / "scratch/north"))
    first = Exchange(tmp_path).evaluate()

    def write(role, number, *samples):
        task = replace(first, round=number, output=output_folder(role, "north", number, 1))
        SampleAnswers([Sample(*one) for one in samples]).save(task)

    return write


def test_each_record_has_the_answers_of_all_models_that_saw_it(save, tmp_path, capsys):
    prompt = "Why?\n\nanswer   | forged"
    save(Role.EVALUATE, 0, ("Gone", "a", "b"), (prompt, "So.", ""), (prompt, "So.", "Hm"))
    save(Role.EVALUATE, 3, (prompt, "So.", "So\x1b[2J"))
    save(Role.ALONE, 3, (prompt, "So.", "One\nTwo"))
    assert main(["site", "answers", "--out", str(tmp_path)]) == 0
    title, gone, joined, repeated, _ = capsys.readouterr().out.split("\n\n")
    assert title.endswith("initial, alone, shared (round 3)")
    assert [line.split(" | ", 1)[1] for line in joined.split("\n")] == [
        *prompt.split("\n"),
        *("So.", "", "One", "Two", r"So\x1b[2J"),
    ]
    labels = [line.split()[0] for line in joined.split("\n")[3:]]
    assert labels == ["expected", "initial", "alone", "alone", "shared"]
    assert "shared" not in gone + repeated


@pytest.mark.parametrize("damage", ["missing", "garbled", "link"])
def test_answers_that_cannot_be_read_are_an_error(save, tmp_path, capsys, damage):
    save(Role.EVALUATE, 0, ("a", "b", "c"))
    (file,) = tmp_path.rglob("initial.txt")
    elsewhere = file.rename(tmp_path / "elsewhere.txt")
    if damage == "garbled":
        file.write_text("Model: initial, round 0\n\nsecret\n")
    if damage == "link":
        file.symlink_to(elsewhere)
    assert main(["site", "answers", "--out", str(tmp_path)]) == 1
    assert "secret" not in "".join(capsys.readouterr())


@pytest.mark.parametrize(
    ("is_run", "linked", "code"),
    [(True, "scratch/north", 0), (False, "scratch/north", 1), (True, "scratch/north/*", 1)],
)
@pytest.mark.parametrize("command", ["answers", "passages"])
def test_only_the_link_to_a_runs_claim_is_followed(save, tmp_path, command, is_run, linked, code):
    save(Role.EVALUATE, 0, ("a", "b", "c"))
    (file,) = tmp_path.rglob("initial.txt")
    file.with_name(PASSAGES_FILE.format(0)).write_text("A passage")
    (folder,) = tmp_path.glob(linked)
    folder.symlink_to(folder.rename(tmp_path / "claim"))
    if is_run:
        (tmp_path / "training.yaml").touch()
    assert main(["site", command, "--out", str(tmp_path)]) == code
