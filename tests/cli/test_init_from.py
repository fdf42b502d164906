"""`fedtrain init --from` writes the project that continues an earlier one."""

import json
import re
import shutil
from pathlib import Path

import pytest
import yaml

from fedoperator.cli import main
from fedoperator.common.errors import UsageError
from fedoperator.local import (
    learned_tests,
)
from fedoperator.runtime.run_directory import RunDir
from fedtrain.privacy import ledger
from tests.support.init_command import _in_empty_folder, init
from tests.support.init_projects import finish, prepare_run, read_manifest, read_places, write_table
from tests.support.verdicts import a_best, a_model

__all__ = ["_in_empty_folder", "init"]  # fixtures

COLUMNS = ("--text=Message", "--label=Queue")
BY_BRANCH = (*COLUMNS, "--split-by=branch")


def tickets(numbers, **changes):
    return [
        {"Message": f"Ticket {n}", "Queue": "mx"[n % 2], "branch": "abc"[n % 3], "who": n // 4}
        | changes
        for n in numbers
    ]


def edit_spec(project, **changes):
    document = read_manifest(project)
    document["spec"] |= changes
    Path(project, "federation.yaml").write_text(yaml.safe_dump(document))


def split_by_position(project):
    """Make it a project of 0.10.0, whose sides do not follow from the records."""
    shutil.rmtree(f"{project}/data/.init")
    for folder in Path(project, "data").iterdir():
        train, test = folder / "train.jsonl", folder / "test.jsonl"
        lines = (train.read_text() + test.read_text()).splitlines(keepends=True)
        test.write_text("".join(lines[:8]))
        train.write_text("".join(lines[8:]))


def test_settings_columns_and_labels_carry_over_to_a_new_member(init):
    init(write_table(tickets(range(150))), *BY_BRANCH, "--out=first")
    edit_spec("first", rounds=7, seed=5)
    run = finish("first")
    later = tickets(range(150, 200), Queue="b") + tickets(range(200, 240), branch="d", Queue="M")
    printed = init(write_table(later + tickets(range(150)), "q2.csv"), "--from=first", "--out=2")
    first, second = read_manifest("first"), read_manifest("2")
    assert second["metadata"]["name"] == "tickets-2"
    first["spec"]["model"]["from"] = str(run.root)
    first["spec"]["recipe"]["labels"] = ["m", "x", "b"]
    first["spec"]["evaluation"]["baselines"].remove("Alone")
    claims = {"data": {"claimName": "d"}, "scratch": {"claimName": "d-scratch"}}
    first["spec"]["participants"].append({"name": "d", **claims})
    assert second["spec"] | {"pods": None} == first["spec"] | {"pods": None}
    assert "New labels: 'b'\nNew participants: d\n" in printed
    assert prepare_run("2")[0].status.earlier.folder == str(run.root)


@pytest.mark.parametrize("flags", [[], ["--labels=m,x,b"]])
def test_a_label_is_forgotten_only_on_request(init, flags):
    later = tickets(range(150))
    init(write_table(later + tickets(range(150, 200), Queue="b")), *BY_BRANCH, "--out=first")
    words = (write_table(later), *flags)
    assert "--forget=b" in init(*words, "--from=first", "--out=second", code=1)
    init(*words, "--from=first", "--forget=m", "--out=second", code=1)
    assert not Path("second").exists()
    init(*words, "--from=first", "--forget=B", "--out=second")
    init(*words, "--from=second", "--out=third")  # That model has already lost the label.


def test_a_label_that_never_had_a_record_cannot_be_forgotten(init):
    init(write_table(tickets(range(150))), *BY_BRANCH, "--labels=m,x,b", "--out=first")
    init("tickets.csv", "--from=first", "--out=second")
    assert read_manifest("second")["spec"]["recipe"]["labels"] == ["m", "x", "b"]


def test_without_alone_shared_noise_loses_the_settings_that_only_it_read(init):
    flags = ("--prompt=Message", "--completion=Queue", "--person=who", "--epsilon=3")
    init(write_table(tickets(range(300))), *flags, "--out=first")
    init("tickets.csv", "--from=first", "--out=second")
    first, second = read_manifest("first")["spec"], read_manifest("second")["spec"]
    assert second["evaluation"]["baselines"] == ["Initial"]
    assert first["recipe"].keys() - second["recipe"].keys() == {"epochs", "learningRate"}


def test_the_namespace_and_the_labels_of_the_training_carry_over(init):
    init(write_table(tickets(range(90))), *COLUMNS, "--out=first")
    document = read_manifest("first")
    document["metadata"] |= {"namespace": "banks", "labels": {"example.org/team": "cards"}}
    document["metadata"]["annotations"]["example.org/owner"] = "risk"
    Path("first/federation.yaml").write_text(yaml.safe_dump(document))
    init("tickets.csv", "--from=first", "--out=second")
    assert read_manifest("second")["metadata"] == document["metadata"] | {"name": "tickets-2"}


@pytest.mark.parametrize(
    "branches", [("北京", "上海", "广州", "深圳"), ("a b", "a-b", "a_b", "a.b")]
)
def test_members_with_numbered_names_keep_them_in_another_order(init, branches):
    rows = [row | {"branch": branches[n % 3]} for n, row in enumerate(tickets(range(150)))]
    init(write_table(rows), *BY_BRANCH, "--out=first")
    new = tickets(range(150, 200), branch=branches[3])
    init(write_table(rows + new), "--from=first", "--out=second")
    init(write_table(rows[::-1] + new), "--from=second", "--out=third")
    assert read_places("first", "train").items() <= read_places("second", "train").items()
    assert read_places("second", "train") == read_places("third", "train")


def test_a_new_member_names_only_its_own_columns_and_unless_they_are_usual(init):
    def export(name, start, text, label):
        rows = tickets(range(start, start + 40))
        return write_table([{text: one["Message"], label: one["Queue"]} for one in rows], name)

    old = export("north.csv", 0, "Message", "Queue"), export("south.csv", 40, "body", "intent")
    init(*old, *COLUMNS, "--text=body", "--label=intent", "--out=first")
    new = export("east.csv", 80, "text", "label"), export("west.csv", 120, "Frage", "Queue")
    assert "west.csv" in init(*new, *old, "--from=first", "--out=second", code=1)
    init(*new, *old, "--from=first", "--text=Frage", "--out=second")
    init(new[1], old[1], "--from=second", "--out=third")
    for project, count in ("second", 160), ("third", 80):
        assert len(read_places(project, "train") | read_places(project, "test")) == count


CHANGES = {
    "grown": lambda rows: tickets(range(150, 230)) + rows[::-1],
    "corrected": lambda rows: [row | {"Queue": "mx"[n < 9]} for n, row in enumerate(rows)],
    "moved": lambda rows: [row | {"branch": "ad"[n % 2]} for n, row in enumerate(rows)],
    "new ids": lambda rows: [row | {"who": row["who"] + 1} for row in rows],
}


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("person", [(), ("--person=who",)])
def test_the_sides_come_from_the_earlier_data_whoever_split_it(init, change, person):
    rows = tickets(range(150))
    init(write_table(rows), *BY_BRANCH, *person, "--out=first")
    split_by_position("first")
    later = write_table(CHANGES[change](rows) + tickets(range(300, 400), branch="d"))
    assert "--split-by" in init(later, "--from=first", "--out=second", code=1)
    init(later, "--from=first", "--split-by=branch", "--out=second")
    tests = read_places("second", "test").keys()
    assert not tests & read_places("first", "train").keys()
    assert tests & read_places("first", "test").keys()


def test_other_punctuation_does_not_make_a_record_new_but_another_sign_does(init):
    def write(pattern):
        return write_table([one | {"Message": pattern.format(one["Message"])} for one in rows])

    rows, respelled = tickets(range(150)), "It\u2019s \u201c{}\u201d , x = 1."
    init(write("It's '{}', x = 1"), *BY_BRANCH, "--out=first")
    init(write(respelled), "--from=first", "--out=second")
    init(write("It's '{}', x = -1"), "--from=first", "--out=other")
    learned = {text.split("'")[2] for text in read_places("first", "train")}
    assert not read_places("second", "test").keys() & set(map(respelled.format, learned))
    assert {text.split("'")[2] for text in read_places("other", "test")} & learned


def test_a_third_project_knows_what_the_first_has_learned_even_without_its_folder(init):
    init(write_table(tickets(range(150))), *BY_BRANCH, "--out=first")
    split_by_position("first")
    init(write_table(tickets(range(150, 300))), "--from=first", "--split-by=branch", "--out=second")
    learned = read_places("first", "train") | read_places("second", "train")
    shutil.rmtree("first")
    init(write_table(tickets(range(400))), "--from=second", "--out=third")
    assert not read_places("third", "test").keys() & learned
    assert len(read_places("third", "train") | read_places("third", "test")) == 400
    assert read_manifest("third")["metadata"]["name"] == "tickets-3"


def test_a_member_that_has_left_the_manifest_may_have_trained_the_model(init):
    init(write_table(tickets(range(150))), *BY_BRANCH, "--out=first")
    split_by_position("first")
    finish("first")
    edit_spec("first", participants=read_manifest("first")["spec"]["participants"][:2])
    init("tickets.csv", "--from=first", "--split-by=branch", "--out=second")
    assert not read_places("second", "test").keys() & read_places("first", "train").keys()


def test_a_project_that_was_continued_without_init_is_traced_or_else_named(init):
    init(write_table(tickets(range(150))), *BY_BRANCH, "--out=first")
    split_by_position("first")
    run = finish("first")
    init(write_table(tickets(range(300))), *BY_BRANCH, "--name=later", "--out=second")
    edit_spec("second", model=read_manifest("second")["spec"]["model"] | {"from": str(run.root)})
    finish("second")
    assert "goes back to" not in init("tickets.csv", "--from=second", "--out=third")
    assert not read_places("third", "test").keys() & read_places("first", "train").keys()
    shutil.rmtree("first/data/a")
    assert "goes back to tickets" in init("tickets.csv", "--from=second", "--out=other")
    shutil.rmtree("first")
    assert "goes back to tickets" in init("tickets.csv", "--from=second", "--out=last")


def test_a_new_record_follows_its_person_and_a_common_text_moves_nobody(init):
    rows = tickets(range(200)) + [tickets([4 * n], Message="Thanks")[0] for n in range(50)]
    init(write_table(rows), *COLUMNS, "--person=who", "--out=first")
    later = [row | {"Message": f"Again: {row['Message']}"} for row in tickets(range(200))]
    init(write_table(later + rows), "--from=first", "--out=second")
    for side in ("train", "test"):
        assert read_places("second", side, "who") == read_places("first", side, "who")


def test_a_member_gets_no_test_record_rather_than_a_learned_one(init):
    rows = tickets(range(150))
    init(write_table(rows), *BY_BRANCH, "--out=first")
    learned = list(read_places("first", "train"))[:6]
    moved = [row | {"branch": "tiny"} if row["Message"] in learned else row for row in rows]
    assert "Left out 'tiny'" in init(write_table(moved), "--from=first", "--out=second")


def test_a_test_file_loses_the_records_that_were_learned(init):
    init(write_table(tickets(range(150))), *BY_BRANCH, "--out=first")
    test = write_table(tickets(range(100, 200)), "test.csv")
    printed = init(write_table(tickets(range(200, 300))), "--test", test, "--from=first", "--out=2")
    expected = {f"Ticket {n}" for n in range(100, 200)} - read_places("first", "train").keys()
    assert read_places("2", "test").keys() == expected
    assert f"Left out {100 - len(expected)} records because the earlier model" in printed


def test_a_tagger_gets_a_new_kind_and_keeps_its_documents_sides(init):
    document = "-DOCSTART- O\n\nP{0} B-Name\nleft O\n\nQ{0} O\ntoday {1}\n\n".format
    Path("notes.conll").write_text("".join(document(n, "O") for n in range(60)))
    init("notes.conll", "--out=first")
    split_by_position("first")
    Path("notes.conll").write_text("".join(document(n, "B-Day") for n in range(80)))
    init("notes.conll", "--from=first", "--out=second")
    assert read_manifest("second")["spec"]["recipe"]["labels"] == ["Name", "Day"]
    learned = read_places("first", "train", "text").keys()
    assert not read_places("second", "test", "text").keys() & learned


def test_a_language_model_keeps_its_prompt_and_takes_another_length(init):
    flags = ("--template=prompt=Q: {Message}", "--completion=Queue", "--system-prompt=Route it.")
    init(write_table(tickets(range(90))), *flags, "--out=first")
    split_by_position("first")
    init(write_table(tickets(range(120))), "--from=first", "--rounds=2", "--steps=3", "--out=2")
    first, second = (read_manifest(name)["spec"] for name in ("first", "2"))
    del first["recipe"]["epochs"]
    assert (second["rounds"], second["recipe"]) == (2, first["recipe"] | {"steps": 3})
    assert not read_places("2", "test").keys() & read_places("first", "train").keys()


def test_a_word_that_the_user_has_mapped_is_no_new_label(init):
    init(write_table(tickets(range(90))), *COLUMNS, "--out=first")
    recipe = read_manifest("first")["spec"]["recipe"]
    edit_spec("first", recipe=recipe | {"data": recipe["data"] | {"labelMap": {"misc": "m"}}})
    later = tickets(range(90)) + tickets(range(90, 120), Queue="misc")
    init(write_table(later), "--from=first", "--out=second")
    assert read_manifest("second")["spec"]["recipe"]["labels"] == ["m", "x"]
    assert read_places("second", "train", "Queue").keys() == {"m", "x"}


@pytest.mark.parametrize(
    ("flags", "cause"),
    [
        (["--model=org/other"], "--model must stay"),
        (["--multi-label"], "--multi-label must stay"),
        (["--labels=m,b"], "--labels lacks 'x'"),
        (["--prompt=Message", "--completion=Queue"], "do not go together"),
        (["--from=first/data"], "has no federation.yaml"),
    ],
)
def test_a_flag_that_would_discard_the_model_is_refused(init, flags, cause):
    init(write_table(tickets(range(90))), *COLUMNS, "--out=first")
    assert cause in init("tickets.csv", "--from=first", *flags, "--out=second", code=1)
    assert not Path("second").exists()


def test_without_the_earlier_data_nothing_is_guessed(init):
    init(write_table(tickets(range(90))), *COLUMNS, "--out=first")
    Path("first/data/site-2/train.jsonl").unlink()
    assert "train.jsonl is gone" in init("tickets.csv", "--from=first", "--out=second", code=1)


def test_the_run_is_the_one_that_has_succeeded(init):
    init(write_table(tickets(range(90))), *COLUMNS, "--out=first")
    init("tickets.csv", "--from=first", "--out=elsewhere")
    assert read_manifest("elsewhere")["spec"]["model"]["from"] == "tickets"
    finish("first", "attempt", "Failed")
    assert "is Failed" in init("tickets.csv", "--from=first", "--out=second", code=1)
    run = finish("first")
    init("tickets.csv", "--from=first", "--out=second")
    assert read_manifest("second")["spec"]["model"]["from"] == str(run.root)
    other = finish("first", "other")
    assert "choose one" in init("tickets.csv", "--from=first", "--out=third", code=1)
    init("tickets.csv", "--from=first/other", "--out=third")
    assert read_manifest("third")["spec"]["model"]["from"] == str(other.root)


def test_a_named_run_gives_its_settings_and_a_project_its_manifest(init):
    init(write_table(tickets(range(90))), *COLUMNS, "--out=first")
    settings = ["rounds=6", "recipe.learningRate=0.0123", "keep=null", "exchange=null", "seed=5"]
    finish("first", "short", settings=settings)
    edit_spec("first", rounds=7, trainer={"image": "ours"})
    printed = init("tickets.csv", "--from=first/short", "--out=run")
    init("tickets.csv", "--from=first", "--out=project")
    run, project = (read_manifest(name)["spec"] for name in ("run", "project"))
    assert (project["rounds"], "seed" in project) == (7, False)
    recipe = project["recipe"] | {"learningRate": 0.0123}
    assert run | {"keep": 0} == project | {"rounds": 6, "seed": 5, "recipe": recipe, "keep": 0}
    assert prepare_run("run")[0].spec.keep == RunDir(Path("first/short")).read_training().spec.keep
    assert "spec.rounds: 7 → 6" in printed


@pytest.mark.parametrize(("out", "flags"), [("out", ["--round=1"]), ("out@7", [])])
def test_the_round_is_written_into_the_manifest(init, out, flags):
    init(write_table(tickets(range(90))), *COLUMNS, "--out=first")
    run = finish("first", out)
    assert "has kept 0, 1" in init("tickets.csv", "--from=first", "--round=2", "--out=2", code=1)
    printed = init("tickets.csv", "--from=first", *flags, "--out=2")
    training = prepare_run("2")[0]
    assert training.spec.rounds == read_manifest("first")["spec"]["rounds"]
    assert training.status.earlier.folder == str(run.root)
    assert training.spec.model.earlier_round == (1 if flags else None)
    assert ("from round 1 of" in printed) == bool(flags)


def test_a_rollback_takes_the_best_round_and_describe_names_it(init, capsys):
    init(write_table(tickets(range(90))), *COLUMNS, "--out=first")
    words = ("tickets.csv", "--from=first", "--round=best", "--out=2")
    assert "has no run" in init(*words, code=1)
    run = finish("first")
    assert "has ranked no model" in init(*words, code=1)
    status = run.read_training().status
    best = a_best(1, model=status.global_model)
    with run.lock():
        run.write_status(status.replace(global_model=a_model(9), kept=[best]))
    assert "from round 1 of" in init(*words)
    assert main.main(["describe", str(finish("2").root)]) == 0
    assert re.search(r"Continues: .* tickets in out \(round 1\)", capsys.readouterr().out)


def test_a_longer_second_training_also_keeps_every_head(init):
    init(write_table(tickets(range(90))), *COLUMNS, "--out=first")
    for rounds, kept in ((60, 61), (10_000, 10_000)):
        init("tickets.csv", "--from=first", f"--rounds={rounds}", f"--out=from{rounds}")
        init("tickets.csv", *COLUMNS, f"--rounds={rounds}", f"--out=new{rounds}")
        for project in (f"from{rounds}", f"new{rounds}"):
            assert read_manifest(project)["spec"]["keep"]["last"] == kept


def test_a_variant_with_a_members_own_settings_is_named_when_it_is_refused(init):
    init(write_table(tickets(range(90))), *BY_BRANCH, "--out=first")
    finish("first", "own", settings=["participants[a].recipe.microBatchSize=2"])
    printed = init("tickets.csv", "--from=first/own", "--out=second", code=1)
    assert "first/own gives a its own recipe settings" in printed


def test_the_summary_counts_only_the_steps_of_a_sample(init):
    init(write_table(tickets(range(90))), *BY_BRANCH, "--rounds=6", "--out=first")
    edit_spec("first", selection={"fraction": 0.5})
    assert "take 240 steps in all" in init("tickets.csv", "--from=first", "--out=second")


def test_a_round_needs_from_and_no_flag_is_abbreviated(init):
    assert "--rounds" in init(write_table(tickets(range(90))), *COLUMNS, "--round=3", code=1)
    for words in (["init", "tickets.csv", "--epoch=3"], ["models", "list", "out", "--names=a"]):
        with pytest.raises(SystemExit, match="2"):
            main.main(words)


@pytest.mark.promise
@pytest.mark.parametrize(("lacking", "keeping"), [("first", "first/out"), ("first/out", "first")])
def test_a_budget_of_only_the_run_or_only_the_manifest_is_not_dropped(init, lacking, keeping):
    init(write_table(tickets(range(150))), *BY_BRANCH, "--person=who", "--out=first")
    edit_spec("first", keep={}, evaluation={"by": "Participants"})
    privacy = {"budget": {"epsilon": 3, "delta": 1e-5}}
    edit_spec("first", **({"privacy": privacy} if keeping == "first" else {}))
    finish("first", settings=[f"privacy={json.dumps(None if keeping == 'first' else privacy)}"])
    assert "privacy budget" in init("tickets.csv", f"--from={lacking}", "--out=2", code=1)
    init("tickets.csv", f"--from={keeping}", "--round=1", "--out=2")
    assert prepare_run("2")[0].spec.budget.epsilon == 3


def test_an_export_is_refused_as_the_base_model(init):
    Path("export/5_Dense").mkdir(parents=True)
    Path("export/labels.json").write_text('["m", "x"]')
    assert "--from" in init(write_table(tickets(range(90))), *COLUMNS, "--model=export", code=1)


def test_run_refuses_a_project_that_was_split_without_the_earlier_one(init, capsys):
    init(write_table(tickets(range(150))), *BY_BRANCH, "--out=first")
    split_by_position("first")
    run = finish("first")
    init("tickets.csv", *BY_BRANCH, "--out=second")
    edit_spec("second", model=read_manifest("second")["spec"]["model"] | {"from": str(run.root)})
    assert main.main(["run", "second/federation.yaml", "--out=second/out"]) == 1
    assert "test records of this project" in capsys.readouterr().err
    init("tickets.csv", "--split-by=branch", "--from=first", "--out=third")
    training, machine = prepare_run("third")
    learned_tests.check(training, machine.claims)


@pytest.fixture
def private(init):
    """The run of a first project with a budget."""
    init(write_table(tickets(range(300))), *BY_BRANCH, "--person=who", "--epsilon=3", "--out=first")
    return finish("first")


@pytest.mark.promise
def test_ledgers_carry_over_and_only_the_user_raises_a_limit(init, private):
    later = write_table(tickets(range(300)) + tickets(range(300, 400), branch="d"))
    init(later, "--from=first", "--out=second")
    budgets = (read_manifest(name)["spec"]["privacy"]["budget"] for name in ("first", "second"))
    assert next(budgets) == next(budgets)
    with pytest.raises(UsageError, match="fedtrain privacy limit EPSILON"):
        finish("second")
    scratches = {name: Path("second/out/scratch", name) for name in "abc"}
    assert not any(ledger.read(scratch).owner_limits for scratch in scratches.values())
    for scratch in scratches.values():
        ledger.set_limit(scratch, 7, 1e-5)
    second = finish("second")
    assert [len(ledger.read(second.scratch(name)).lines) for name in "abcd"] == [2, 2, 2, 1]
    assert ledger.read(second.scratch("a")).own_limit.epsilon == 7


@pytest.mark.promise
def test_a_retry_in_another_project_counts_what_the_first_attempt_has_spent(init, private):
    for name in "abc":
        ledger.set_limit(private.scratch(name), 7, 1e-5)
    for project in ("second", "retry"):
        init("tickets.csv", "--from=first", f"--out={project}")
        known = ledger.read(finish(project).scratch("a"))
    assert (len(known.lines), known.own_limit.epsilon) == (3, 7)


@pytest.mark.promise
def test_a_person_does_not_move_to_a_ledger_that_lacks_their_spending(init, private):
    renamed = [row | {"branch": row["branch"].replace("a", "new")} for row in tickets(range(600))]
    assert "a no longer" in init(write_table(renamed), "--from=first", "--out=second", code=1)
    printed = init("tickets.csv", "--from=first", "--ids=shared", "--out=second")
    assert "the privacy ledger of new lacks what a has spent" in printed
    lines = Path("second/data/new/train.jsonl").read_text().splitlines()
    assert lines
    assert not {json.loads(line)["who"] for line in lines} & set(
        read_places("first", "train", "who")
    )
