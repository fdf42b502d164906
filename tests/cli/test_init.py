"""`fedtrain init`, from a file to a project. The SDK's program runs in this process, for speed."""

import csv
import json
import re
import shlex
import subprocess
from collections import Counter
from pathlib import Path

import pytest
import yaml

from fedoperator.api.status import TrainingStatus
from fedoperator.api.training import TrainingSpec
from fedoperator.cli import main, sdk
from fedoperator.cli.commands.init import document
from fedoperator.local import project_folders
from fedoperator.rounds.jobs import building
from fedoperator.verdicts import guarantee
from fedtrain import contract
from fedtrain.cards import model_card
from fedtrain.common import limits
from fedtrain.errors import ContractError
from fedtrain.identity.credentials import ParticipantIdentity
from fedtrain.identity.keys import PublicKey, SecretKey
from fedtrain.privacy.accounting import shares
from fedtrain.recipes.splitting.language import LanguageCount
from tests.support import docs
from tests.support.init_command import (
    _in_empty_folder,
    init,
    offline,
    read_records,
    read_spec,
    save_model,
)
from tests.support.recipes.class_labels import class_label, write_labeled
from tests.support.recipes.images import draw, save_vision_model
from tests.support.recipes.templates import a_chat, read_template

__all__ = ["_in_empty_folder", "init", "offline"]  # fixtures

HEADER = ["Message", "Queue", "branch", "account"]
COLUMNS = ("--text", "Message", "--label", "Queue")
run_program = sdk.run


def tickets(count=60, queues=("cards", "fees"), branches=("Leeds", "Milton Keynes", "北京")):
    return [
        [f"Why is the fee {n}?", queues[n % len(queues)], branches[n % len(branches)], str(n % 20)]
        for n in range(count)
    ]


def write_table(rows, name="tickets.csv", header=HEADER, encoding="utf-8"):
    with open(name, "w", encoding=encoding, newline="") as file:
        csv.writer(file).writerows([header, *rows])
    return name


def test_the_readme_continues_with_the_commands_that_its_init_suggests(init):
    typed = docs.commands(docs.ROOT / "README.md")
    split, train, predict = (command for command in typed if command.startswith("fedtrain "))
    write_table(tickets())
    printed = init(*shlex.split(split)[2:])
    assert f"{train}\n" in printed
    assert predict.replace("new.csv --out predictions.xlsx", "NEW_FILE") in printed


def test_each_branch_becomes_a_participant_whose_folder_run_finds(init, monkeypatch):
    monkeypatch.setattr(sdk, "run", run_program)
    rows = tickets()
    printed = init(write_table(rows), *COLUMNS, "--split-by", "branch")
    names = {"Leeds": "leeds", "Milton Keynes": "milton-keynes", "北京": "site-3"}
    written = [(name, one["Message"], one["Queue"]) for name, _, one in read_records()]
    assert sorted(written) == sorted((names[row[2]], *row[:2]) for row in rows)
    assert Counter(side for _, side, _ in read_records()) == {"train": 53, "test": 7}
    assert "# 北京" in Path("federation.yaml").read_text("utf-8")
    assert "will see the list of labels" in printed
    assert read_spec()["model"]["base"] == {"hub": document.ENCODERS[True]}
    claims = project_folders.find_claims(TrainingSpec.model_validate(read_spec()), Path())
    assert claims == {name: Path("data", name).resolve() for name in names.values()}
    words = shlex.split(printed[printed.index("fedtrain apply") :].replace("\\\n", ""))
    assert dict(main.build_parser().parse_args(words[1:]).claim) == claims


def test_run_uses_the_folders_only_if_the_manifest_asks_for_it(init, capsys):
    init(write_table(tickets()), *COLUMNS)
    Path("data/site-3").rename("elsewhere")
    assert main.main(["run", "federation.yaml", "--out", "out"]) == 1
    assert capsys.readouterr().err.count("add --claim") == 1
    assert Path("out/.gitignore").read_text() == "*\n"
    manifest = Path("federation.yaml")
    manifest.write_text(manifest.read_text().replace(project_folders.ANNOTATION, "other"))
    assert main.main(["run", "federation.yaml", "--out", "out"]) == 1
    assert capsys.readouterr().err.count("add --claim") == 3


def test_the_users_text_stays_text(init):
    labels = ["no", "007", "1e3", "a: b", "x # y", '"q\\', "\x1b[2Jx\u2028y", "~", "{z}", "ü" * 99]
    branches = ["No", "A\nkind: Pod", "a kind pod", "base", "no scratch", "12", "$(x)\u2029: y"]
    printed = init(write_table(tickets(70, labels, branches)), *COLUMNS, "--split-by", "branch")
    assert sorted(read_spec()["recipe"]["labels"]) == sorted(labels)
    assert [one["name"] for one in read_spec()["participants"]] == [
        *("no", "a-kind-pod", "a-kind-pod-2", "base-2", "no-scratch-2", "site-12", "x-y")
    ]
    assert all(line.isprintable() for line in printed.split("\n"))


def test_a_chinese_table_in_gb18030_needs_its_encoding(init):
    rows = [[f"胸闷气短第{n}天", ["心内科", "呼吸科"][n % 2], "北上广"[n % 3]] for n in range(30)]
    name = write_table(rows, "病历.csv", ["主诉", "科室", "分院"], "gb18030")
    words = name, "--text", "主诉", "--label", "科室", "--split-by", "分院"
    for more in ((), ("--epsilon=8", "--one-record-per-person")):
        assert re.search("病历.csv, line 1: .*--encoding", init(*words, *more, code=1))
    init(*words, "--encoding=gbk")
    assert "encoding" not in read_spec()["recipe"]["data"]
    assert {one["主诉"] for *_, one in read_records()} == {row[0] for row in rows}
    assert read_spec()["model"]["base"] == {"hub": document.ENCODERS[False]}


@pytest.mark.parametrize(
    ("texts", "expected"),
    [
        (["I am still waiting on my card"], True),
        (["Cholera due to Vibrio cholerae", "Typhoid fever"], True),
        (["I've lost the card, and we\u2019ve called"], True),
        (["Kart ve hesap"], False),
        (["Was kostet meine Karte in Berlin"], False),
        (["Je ne trouve pas ma carte"], False),
        (["Het is of was te laat"], False),
        (["Where is my card"] * 4 + ["Wo ist meine Karte"], False),
        (["123"], False),
    ],
)
def test_only_english_gets_an_english_model(texts, expected):
    count = LanguageCount()
    for text in texts:
        count.add(text)
    assert count.is_english == expected


@pytest.mark.parametrize("split", [(), ("--split-by", "branch")])
def test_a_person_is_on_one_side_and_dealt_to_one_participant(init, split):
    rows = tickets()
    rows[20][3] = "00.0"  # another spelling of 0
    printed = init(write_table(rows), *COLUMNS, "--person", "account", *split)
    places = {(float(one["account"]), side, name) for name, side, one in read_records()}
    assert len({place[:2] for place in places}) == 20
    assert len(places) == (60 if split else 20)
    assert ("at several participants: 20" in printed) == bool(split)


@pytest.mark.parametrize(
    ("cells", "flags", "labels", "said"),
    [
        ("250 250.0 250.00 401.9", (), "250 250.0 250.00 401.9", "'250', '250.0', '250.00'"),
        ("428.0 599.0 486", (), "428.0 486 599.0", ""),
        ("0.0 1.0", (), "0 1", "'0.0' as '0', '1.0' as '1'"),
        ("2.0 2 3", (), "2 3", "'2.0' as '2'"),
        ("428.0 401.9", ("--labels", "428,401.9"), "428 401.9", "'428.0' as '428'"),
        ("Flu flu A \uff21", (), "A Flu", "'flu' as 'Flu', '\uff21' as 'A'"),
        ("a##b a b b##c", (), "a b c", "##"),
        ("a##b c###b", ("--multi-label",), "a b c", "##"),
        ("C##Go Go#C#", ("--multi-label",), "C# Go", ""),
        ("a,b##c a,b c##d d##c c d", (), "a,b c d", "not at commas"),
        ("a,b b,c c,a a##b", ("--multi-label",), "a b c", "##"),
    ],
)
def test_labels_keep_their_spelling_or_the_change_is_printed(init, cells, flags, labels, said):
    printed = init(write_table(tickets(queues=cells.split())), *COLUMNS, *flags)
    assert read_spec()["recipe"]["labels"] == labels.split()
    assert len(read_records()) == 60
    assert said in printed
    assert ("' as '" in printed) == ("' as '" in said)


@pytest.mark.parametrize("names", [("no", "yes"), ("0", "1")])
def test_each_file_has_its_own_order_of_class_names(init, names):
    first = write_labeled("a.parquet", [0] * 30 + [1, -1], class_label(*names))
    second = write_labeled("b.parquet", [0] * 30, class_label(*names[::-1]))
    printed = init(first, second)
    found = {(name, one["label"]) for name, _, one in read_records()}
    assert found == {("a", names[0]), ("a", names[1]), ("b", names[1])}
    assert "Left out 1 record" in printed
    assert ("warning: b.parquet" in printed) == ("0" in names)


def test_a_test_file_with_class_names_but_no_labels_is_refused(init):
    train = write_labeled("a.parquet", [0, 1] * 30, class_label("no", "yes"))
    test = write_labeled("b.parquet", [-1] * 30, class_label("no", "yes"))
    assert "remove --test" in init(train, "--test", test, code=1)


def test_every_row_is_written_or_counted(init):
    rows = [*tickets(), ["a", "fees", " ", "1"], ["", "fees", "Leeds", "1"], ["b", "fees"]]
    rows += [["c", "fees", "Leds", "90"], ["d", "fees", "Leeds", "NA"], ["e", "x", "Leeds", "1"]]
    flags = ("--split-by", "branch", "--person", "account", "--labels", "fees,cards,loans")
    printed = init(write_table(rows), *COLUMNS, *flags)
    assert len(read_records()) == 60
    assert printed.count("Left out 1 record because") == 5
    assert "Left out 'Leds' and its 1 record" in printed
    assert "hard to learn: 'loans' (0)" in printed
    assert read_spec()["recipe"]["labels"] == ["fees", "cards", "loans"]


def test_a_test_file_is_dealt_out_without_the_people_who_are_trained_on(init):
    rows = [[f"text {n}", "fees", str(n)] for n in range(18, 26)]
    test = write_table(rows, "test.csv", ["Message", "Queue", "account"])
    flags = ("--split-by", "branch", "--person", "account", "--test", test)
    assert "Left out 2 records" in init(write_table(tickets()), *COLUMNS, *flags)
    tested = [one["account"] for _, side, one in read_records() if side == "test"]
    assert (sorted(tested), len(read_records())) == ([str(n) for n in range(20, 26)], 66)


@pytest.mark.parametrize(
    ("queues", "labels"),
    [
        (["cards;fees", "cards", "fees"], ["cards", "fees"]),
        (["['cards', 'fees']", "['fees']"], ["cards", "fees"]),
        (["cards, lost", "fees", "Fees "], None),
    ],
)
def test_several_labels_are_recognized(init, queues, labels):
    init(write_table(tickets(queues=queues)), *COLUMNS)
    recipe = read_spec()["recipe"]
    assert recipe["labels"] == (labels or ["cards, lost", "fees"])
    assert recipe.get("multiLabel", False) == bool(labels)
    assert len(read_records()) == 60


@pytest.mark.parametrize(("suffix", "label"), [("-Drug", "Drug"), ("", "entity")])
def test_conll_needs_no_flag_and_its_documents_stay_together(init, suffix, label):
    sentence = "{} O\ntakes O\nfolic B{}\nacid I{}\n\n".format
    parts = (f"-DOCSTART-\n\n{sentence(f'P{n}', suffix, suffix) * 2}" for n in range(18))
    Path("notes.tsv").write_text("".join(parts).replace(" ", "\t"))
    init("notes.tsv", "--epsilon", "3", "--one-record-per-person")
    assert read_spec()["recipe"]["labels"] == [label]
    assert len({(name, side, one["patient"]) for name, side, one in read_records()}) == 18
    found = [one["text"][s["start"] : s["end"]] for *_, one in read_records() for s in one["spans"]]
    assert found == ["folic acid"] * 36


def test_prompts_and_json_answers_make_a_short_generating_training(init):
    lines = (f'{{"q": "Wie viel ist {n}?", "a": {{"n":{n}}}}}\n' for n in range(9))
    Path("qa.jsonl").write_text("".join(lines))
    init("qa.jsonl", "--prompt", "q", "--completion", "a", "--rounds", "1", "--steps", "2")
    spec = read_spec()
    assert (spec["rounds"], spec["recipe"]["steps"], spec["recipe"]["name"]) == (1, 2, "SFT")
    assert spec["model"]["base"] == {"hub": document.GENERATORS[False]}
    assert {one["a"] for *_, one in read_records()} == {f'{{"n":{n}}}' for n in range(9)}


@pytest.mark.parametrize(
    ("flags", "expected"), [((), (0.001, 0.4)), (("--no-alone",), (None, None))]
)
def test_with_shared_noise_only_alone_gets_a_rate_and_four_epochs(init, flags, expected):
    columns = ("--prompt=Message", "--completion=Queue", "--one-record-per-person")
    printed = init(write_table(tickets()), *columns, "--epsilon=8", *flags)
    spec = TrainingSpec.model_validate(read_spec())
    assert spec.shares_noise
    assert (spec.recipe.learning_rate, spec.recipe.epochs) == expected
    assert (spec.adapters.aggregation, spec.adapters.rank) == ("FrozenA", 32)
    assert spec.strategy.learning_rate == 0.004
    assert "is off, because it does not work with a privacy budget" in printed


def test_conversations_need_no_flag_and_keep_their_turns(init):
    roles = ["system", "user", "assistant", "user", "assistant"]
    chats = ([{"role": role, "content": f"{role} {n}"} for role in roles] for n in range(9))
    Path("chats.jsonl").write_text("".join(json.dumps({"messages": c}) + "\n" for c in chats))
    init("chats.jsonl")
    turns = [[turn["role"] for turn in one["messages"]] for *_, one in read_records()]
    assert turns == [roles] * 9


@pytest.mark.parametrize(
    ("flags", "cause"),
    [
        (("--text", "Queue", "--label", "Message"), "60 labels"),
        ((*COLUMNS, "--split-by", "Message"), "more than 50 values"),
        ((*COLUMNS, "--split-by", "site"), "found 'Message', 'Queue', 'branch', 'account'"),
        ((*COLUMNS, "--split-by", "Queue", "--epsilon=3", "--one-record-per-person"), "needs 3"),
        ((*COLUMNS, "--epsilon", "3"), "--person"),
        ((*COLUMNS, "--model", "no model"), "model.base"),
        ((*COLUMNS, "--prompt", "branch"), "do not go together"),
        ((), "--text COLUMN --label COLUMN"),
    ],
)
def test_a_refusal_names_the_cause_and_leaves_nothing(init, flags, cause):
    assert cause in init(write_table(tickets()), *flags, "--out", "new/project", code=1)
    assert [path.name for path in Path().iterdir()] == ["tickets.csv"]


@pytest.mark.parametrize("taken", ["federation.yaml", "data/site-3", "rehearsal-keys", "data"])
def test_nothing_is_overwritten(init, taken):
    Path(taken).parent.mkdir(exist_ok=True)
    Path(taken).write_text("mine")
    name, before = write_table(tickets()), sorted(Path().rglob("*"))
    assert taken in init(name, *COLUMNS, "--epsilon=3", "--one-record-per-person", code=1)
    assert (sorted(Path().rglob("*")), Path(taken).read_text()) == (before, "mine")


def test_a_rehearsal_is_recognizable_and_claims_no_guarantee(init):
    printed = init(write_table(tickets()), *COLUMNS, "--epsilon", "3", "--person", "account")
    spec = TrainingSpec.model_validate(read_spec())
    for name, folder in project_folders.find_secrets(spec, Path()).items():
        identity = ParticipantIdentity.read(folder)
        identity.check(name, spec.roster)
    assert identity.roster.is_rehearsal
    assert PublicKey("renamed", identity.key.public.data).is_rehearsal
    assert not SecretKey.generate("north").public.is_rehearsal

    def plan_share(spec):
        fields = {"role": contract.Role.TRAIN, "round": 1, "attempt": 1, "output": "", "uid": "u"}
        task = contract.ParticipantTask(
            **fields,
            training="t",
            participant=name,
            roster=spec.roster,
            sealing={},
            budget={"epsilon": 3, "delta": 1e-5, "rounds": spec.rounds},
            shared_noise=building.shared_noise_settings(spec),
        )
        return shares.plan_share(task, identity.roster)

    assert plan_share(spec).deviation > 0
    with pytest.raises(ContractError, match="throwaway keys"):
        plan_share(spec.replace(privacy=spec.privacy.replace(rehearsal=None)))

    found = guarantee.judge_spec(spec, TrainingStatus())
    assert found.epsilon == float("inf")
    assert found.explain()[0] in printed
    assert found.qualify_record("epsilon 3") == contract.REHEARSAL
    assert contract.is_without_noise(contract.REHEARSAL, 1)
    manifest = {"round": 1, "digest": "d", "measured": {contract.REHEARSAL_KEY: 1}}
    card = model_card.render_card(manifest, None, (None, None), is_adapter=False)
    assert contract.REHEARSAL in card
    assert "epsilon" not in card

    subprocess.run(["git", "init", "-q"], check=True, timeout=60)
    untracked = subprocess.check_output(["git", "ls-files", "-o", "--exclude-standard"], timeout=60)
    assert untracked.split() == [b"federation.yaml", b"tickets.csv"]


def write_lines(records):
    Path("a.jsonl").write_text("".join(json.dumps(record) + "\n" for record in records))
    return "a.jsonl"


@pytest.mark.parametrize(
    ("queues", "flags"),
    [
        (["C", "C#", "Java"], []),
        (["C#", "C", "Java"], []),
        (["C", "C#", "Java"], ["--multi-label"]),
        (["C#; Java", "C", "C#"], ["--multi-label"]),
        (["C##Java", "C", "C#", "Java"], []),
    ],
)
def test_a_label_may_end_with_a_separator(init, queues, flags):
    init(write_table(tickets(queues=queues)), *COLUMNS, *flags)
    assert read_spec()["recipe"]["labels"] == ["C", "C#", "Java"]
    assert sum(one["Queue"] in ("C", ["C"]) for *_, one in read_records()) == 60 / len(queues)


def test_the_annotators_choice_wins_over_an_imported_label(init):
    tasks = (
        {"text": f"t {n}", "label": "xy"[n % 2], "id": n, "mood": "ab"[n % 2], "annotator": 1}
        for n in range(60)
    )
    init(write_lines(task | {"annotation_id": 1} for task in tasks))
    assert read_spec()["recipe"]["labels"] == ["a", "b"]


def test_answers_that_were_rejected_in_prodigy_are_left_out(init):
    records = (
        {"prompt": f"q {n}", "completion": answer, "answer": answer, "_input_hash": n}
        for n, answer in enumerate(["accept", "reject"] * 30)
    )
    assert "30 records because the record was rejected" in init(write_lines(records))
    assert [one["completion"] for *_, one in read_records()] == ["accept"] * 30


@pytest.mark.parametrize(("people", "code"), [(20, 0), (2, 1)])
def test_an_unnamed_column_of_people_is_pointed_out(init, people, code):
    rows = [[f"t {n}", "ab"[n % 2], n % people] for n in range(60)]
    printed = init(write_table(rows, header=["text", "label", "Patient"]), code=code)
    assert "The column patient is read as" in printed


@pytest.mark.parametrize(("usable", "code"), [(60, 0), (0, 1)])
def test_a_remedy_names_the_flag_instead_of_the_manifests_field(init, usable, code):
    unclear = {"text": "t", "one": "a", "other": "b", "annotation_id": 1}
    records = [{"text": f"t {n}", "one": "ab"[n % 2], "annotation_id": 1} for n in range(usable)]
    printed = init(write_lines([*records, unclear]), code=code)
    assert "name the right one with --label" in " ".join(printed.split())


def tasks(count=60, passage="passage"):
    return write_lines(
        {"instruction": f"Do {n}", "input": passage, "output": "done", "id": n}
        for n in range(count)
    )


ALPACA = ("--prompt", "instruction", "--completion", "output")


def test_an_unused_passage_gets_a_warning_with_its_flag(init):
    printed = init(tasks(), *ALPACA)
    assert 'not used: "input", "id"' in printed
    assert "warning: the model does not see column input; to include it, add --context" in printed
    assert read_spec()["recipe"]["learningRate"] == 0.0006  # for the multilingual default


@pytest.mark.thorough
def test_the_preview_shows_a_record_and_decides_the_rate(init, monkeypatch):
    monkeypatch.setattr(sdk, "run", run_program)
    flags = ("--context=input", "--system-prompt=Be brief.", "--no-alone", save_model())
    printed = init(tasks(passage="x" * 300), *ALPACA, *flags)
    shown = "Be brief.<|im_end|>\n  <|im_start|>user\n  Do "
    assert shown in printed
    assert "x" * 300 in printed
    assert "[[done</s>]]" in printed
    assert "warning" not in printed
    spec = read_spec()
    assert (spec["recipe"].get("maxLength"), spec["recipe"]["learningRate"]) == (None, 0.0003)
    assert spec["recipe"]["data"]["columns"]["context"] == ["input"]
    assert spec["recipe"]["systemPrompt"] == "Be brief."
    assert spec["evaluation"]["baselines"] == ["Initial"]
    assert {one["input"] for *_, one in read_records()} == {"x" * 300}


@pytest.mark.thorough
def test_long_records_get_a_length_if_the_model_states_no_context(init):
    model = save_model(model_type="bloom", max_position_embeddings=None)
    init(tasks(passage="x" * 1200), model)
    assert read_spec()["recipe"]["maxLength"] == 2048


def test_records_beyond_the_models_context_get_the_recipes_warning(init):
    printed = init(tasks(passage="x" * 300), save_model(max_position_embeddings=128))
    assert "warning: recipe.data.files: 52 of 52 records lose text at maxLength 128" in printed
    assert read_spec()["recipe"]["maxLength"] == 128  # or the training would refuse to cut them


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("flags", "said"),
    [
        ((), "warning: all rounds together train on 960 of 2,397 records (40%)"),
        (("--epochs=1", "--rounds=3"), "306 steps in all, on about "),
        (("--epochs=2",), "and learn from every record (2 epochs)."),
        (("--epochs=1600",), "(1,600 epochs)."),
    ],
)
def test_the_share_that_is_trained_is_stated(init, flags, said):
    printed = init(tasks(3000), save_model(), *flags)
    assert said in printed
    assert "In a sample of" in printed


@pytest.mark.parametrize("flags", [(), ("--plain-text", "--text=body")])
def test_plain_text_is_learned_in_windows(init, flags):
    column, others = ("body", {"id": 1}) if flags else ("text", {})
    file = write_lines({column: f"{n:03} " + "x" * 2000} | others for n in range(15))
    printed = init(file, *flags, save_model(), "--epochs=1")
    assert "split 9 into 18 windows" in printed
    assert "on about 18,054 tokens" in printed
    recipe = read_spec()["recipe"]
    assert not {"maxLength", "maxNewTokens"} & recipe.keys()


def test_marks_and_calls_are_kept_and_unknown_keys_are_named(init):
    call = {"function": {"name": "find", "arguments": {"patientId": 7}}}
    tools = [{"type": "function", "function": {"name": "find", "maxItems": 1}}]
    chats = (a_chat(f"q {n}", "WRONG", "again", "") for n in range(15))
    records = (
        {"messages": [a, b | {"loss": False}, c | {"mood": "x"}, d | {"tool_calls": [call]}]}
        for a, b, c, d in chats
    )
    file = write_lines(record | {"tools": tools} for record in records)
    assert "chat template leaves out the list of tools" in init(file, save_model(), code=1)
    printed = init(file, save_model(read_template("qwen2_5")))
    assert '[[<tool_call>\n  {"name": "find", "arguments": {"patientId": 7}}' in printed
    assert '"maxItems": 1' in printed
    assert "[[WRONG" not in printed
    assert 'the key "mood", which is ignored' in printed


@pytest.mark.parametrize(
    ("record", "flags", "cause"),
    [
        ({"prompt": "a", "completion": "b", "label": False}, (), "KTO"),
        ({"prompt": "a", "chosen": "b", "rejected": "c"}, (), "with --completion"),
        ({"text": "a", "source": "b"}, (), "--plain-text"),
        ({"body": "a"}, ("--text=body",), "--plain-text"),
        ({"text": "a"}, ("--system-prompt=b",), "only for prompts"),
        ({"text": "a"}, ("--context=b",), "add --prompt or --text"),
    ],
)
def test_a_file_that_a_language_model_would_misread_is_refused(init, record, flags, cause):
    records = (record | {next(iter(record)): f"text {n}"} for n in range(30))
    assert cause in " ".join(init(write_lines(records), *flags, code=1).split())


@pytest.mark.thorough
def test_the_longest_record_decides_a_budgets_length_even_if_the_sample_misses_it(init):
    records = [{"prompt": f"q {n}", "completion": "a"} for n in range(3000)]
    records[1501]["prompt"] = "x" * 900
    init(write_lines(records), save_model(), "--epsilon=8", "--one-record-per-person")
    assert read_spec()["recipe"]["maxLength"] == 1024


def test_offline_the_windows_are_estimated(init, offline):
    printed = init(write_lines({"text": f"{n} " + "word " * 20_000} for n in range(60)))
    assert "warning: all rounds together train on 956 of 1,650 records" in printed


def test_conversations_that_open_alike_are_dealt_out(init):
    init(write_lines({"messages": a_chat("Hello", "Hi", f"q {n}", "a")} for n in range(60)))
    assert set(Counter(name for name, *_ in read_records()).values()) <= {19, 20, 21}


def test_a_single_text_cannot_be_split(init):
    Path("book.txt").write_text("word " * 100)
    assert "book.txt is a single text" in init("book.txt", "--plain-text", code=1)
    assert "book.txt is a single text" in init("book.txt", code=1)


def write_wards(counts, pattern="wards/{}.csv", encoding="utf-8"):
    """A file for each ward, whose answers are its name."""
    for ward, count in counts.items():
        Path(pattern.format(ward)).parent.mkdir(exist_ok=True)
        rows = [[f"What is the case {n} of {ward}?", ward] for n in range(count)]
        write_table(rows, pattern.format(ward), ["prompt", "completion"], encoding)
    return [pattern.format(ward) for ward in counts]


@pytest.mark.parametrize("pattern", ["wards/{}.csv", "{}/notes.csv"])
def test_each_file_becomes_a_participant(init, pattern):
    files = write_wards({"north": 10}, pattern) + write_wards({"心内科": 40}, pattern, "gb18030")
    assert "site-2 for 心内科" in init(*files, "--encoding=gb18030")
    found = Counter((name, one["completion"]) for name, _, one in read_records())
    assert found == {("north", "north"): 10, ("site-2", "心内科"): 40}


def test_a_folder_stands_for_its_tables_and_names_what_it_skips(init):
    write_wards({"north": 10, "dev": 10, "test": 4})
    Path("wards/README.md").write_text("Notes")
    printed = init("wards", "--test=wards/test.csv")
    assert [one["name"] for one in read_spec()["participants"]] == ["dev", "north"]
    assert "No records are read from README.md" in printed
    assert "warning: wards/dev.csv is trained on" in printed
    assert "wards/test.csv are dealt out" in printed


def test_the_labels_come_from_all_files(init):
    init(write_table(tickets()), write_table(tickets(queues=["fees", "loans"]), "b.csv"), *COLUMNS)
    assert read_spec()["recipe"]["labels"] == ["cards", "fees", "loans"]


@pytest.mark.parametrize(
    ("more", "cause"),
    [
        (["docs"], "docs is a folder with no table"),
        (["--test=docs"], "docs is a folder"),
        (["wards/north.csv"], "given 2 times"),
        (["one.csv"], "one.csv has no usable record to test on"),
        (["tickets.csv"], "found 'Message'"),
        (["--participants=1", "--epsilon=3", "--one-record-per-person"], "needs 3"),
    ],
)
def test_files_that_make_no_study_are_refused(init, more, cause):
    write_wards({"north": 10, "south": 10})
    write_wards({"one": 1}, "{}.csv")
    write_table(tickets())
    Path("docs").mkdir()
    assert cause in " ".join(init("wards", *more, code=1).split())


def test_the_pooled_baseline_has_the_federations_test_records(init):
    write_wards({"north": 13, "south": 41})
    init("wards", "--out=apart")
    init("wards", "--participants=1")
    apart = "".join(path.read_text() for path in sorted(Path().glob("apart/data/*/test.jsonl")))
    assert Path("data/site-1/test.jsonl").read_text() == apart
    assert len(read_records()) == 54
    assert read_spec()["evaluation"]["baselines"] == ["Initial"]


@pytest.mark.parametrize("flags", [(), ("--rounds=30",)])
@pytest.mark.parametrize(("large", "check"), [(12, "is off"), (1500, "test records: small.")])
def test_nobody_overtrains_and_the_check_is_explained(init, flags, large, check):
    printed = init(*write_wards({"small": 10, "large": large}), *flags)
    spec = read_spec()
    assert "steps" not in spec["recipe"]
    assert spec["rounds"] * spec["recipe"]["epochs"] <= 4
    assert check in printed
    assert ("memorization" in spec["evaluation"]) == (large == 1500)
    manifest = Path("federation.yaml").read_text()
    explained = re.search(r"memorization: .*records.*# .*sample", manifest)
    assert bool(explained) == (large == 1500)


def test_steps_that_overtrain_a_participant_get_a_warning(init):
    printed = init(*write_wards({"small": 20, "large": 200}), "--steps=10")
    assert "warning: small: all rounds together train for 21.4 epochs" in printed
    assert "warning: large" not in printed


@pytest.mark.parametrize(
    ("flags", "gib", "pods", "jobs"),
    [
        (COLUMNS, 16, "Resident", ""),
        (COLUMNS, 8, "PerRound", " --jobs 5"),
        (("--prompt=Message", "--completion=Queue", "--model=model"), 16, "PerRound", " --jobs 1"),
    ],
)
def test_workers_are_resident_if_the_memory_holds_all(init, monkeypatch, flags, gib, pods, jobs):
    monkeypatch.setattr(limits, "read_memory_limit", lambda: gib * 2**30)
    monkeypatch.setattr(limits, "count_cpus", lambda: 8)
    sizes = {"num_hidden_layers": 24, "intermediate_size": 8192, "num_attention_heads": 32}
    save_model(vocab_size=49152, **sizes)
    printed = init(write_table(tickets()), *flags, "--participants=10")
    assert read_spec()["pods"] == pods
    assert f"(pods: {pods})" in printed
    assert f"--out out{jobs}\n" in printed


def test_a_model_that_needs_custom_code_is_refused(init):
    code = {"auto_map": {"AutoConfig": "own.Config"}}
    assert "needs custom code" in init(tasks(), save_model(model_type="own", **code), code=1)
    init(tasks(), save_model(**code))  # Transformers has its own code for this one.


@pytest.mark.thorough
def test_images_are_copied_and_those_of_several_records_stay_on_one_side(init):
    save_vision_model(Path("base"), "qwen3_vl")
    for number in range(20):
        draw(Path(f"scans/{number}.png"), "r")
    rows = [
        [f"scans/{n}.png", question, "Red."] for question in ("Color?", "Hue?") for n in range(20)
    ]
    table = write_table(rows, header=["Scan", "prompt", "completion"])
    assert "Its first image" in init(table, "--images=Scan", "--participants=2", "--model=base")

    recipe = yaml.safe_load(Path("federation.yaml").read_text())["spec"]["recipe"]
    assert (recipe["images"], recipe["imageSize"]) == (True, 512)
    assert "maxLength" not in recipe
    places = Counter()
    for file in Path("data").glob("*/*.jsonl"):
        names = {json.loads(line)["Scan"][0] for line in file.read_text().splitlines()}
        places.update((file.parent / name).read_bytes() for name in names)
    assert places == Counter(path.read_bytes() for path in Path("scans").iterdir())


@pytest.mark.parametrize(
    "header", [("file_name", "prompt", "completion"), ("image", "text", "label")]
)
def test_images_that_the_model_would_not_get_are_mentioned(init, header):
    rows = [[f"{n}.png", f"What is {n}?", "ab"[n % 2]] for n in range(40)]
    assert "use --images" in init(write_table(rows, header=header), "--participants=2")
