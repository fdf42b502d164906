"""Members may number their own people, but nobody gets a fresh privacy ledger that way."""

import json
from pathlib import Path

import pytest

from tests.support.init_command import _in_empty_folder, init
from tests.support.init_projects import finish, read_places, write_table

__all__ = ["_in_empty_folder", "init"]  # fixtures

FLAGS = ("--text=Message", "--label=Queue", "--person=who")


def export(name, people, about=None):
    about = about or name
    rows = [{"Message": f"{about} says {n}", "Queue": "mx"[n % 2], "who": n} for n in people]
    return write_table(rows, f"{name}.csv")


def read_people(project, member, side):
    lines = Path(project, "data", member, f"{side}.jsonl").read_bytes().splitlines()
    return {int(json.loads(line)["who"]) for line in lines}


@pytest.fixture
def two_members():
    north = export("north", range(200)), export("north-test", range(190, 260))
    return *north, export("south", range(300))


def test_a_test_file_counts_only_against_its_own_members_people(init, two_members):
    init(*two_members, *FLAGS, "--out=first")
    assert read_people("first", "north", "train") == set(range(200))
    assert read_people("first", "north", "test") == set(range(200, 260))
    assert 40 < len(read_people("first", "south", "test")) < 80


def test_pooled_files_keep_the_sides_of_the_federation(init, two_members):
    init(*two_members, *FLAGS, "--out=first")
    init(*two_members, *FLAGS, "--participants=1", "--out=pooled")
    for side in ("train", "test"):
        assert read_places("pooled", side).keys() == read_places("first", side).keys()


def test_shared_ids_are_on_one_side_at_all_members(init, two_members):
    init(*two_members, *FLAGS, "--ids=shared", "--out=first")
    assert not read_people("first", "north", "test") & read_people("first", "south", "train")


def test_a_test_file_for_everybody_has_nobodys_training_people(init):
    files = export("north", range(100)), export("south", range(150))
    init(*files, f"--test={export('later', range(50, 200))}", *FLAGS, "--out=first")
    assert set(read_places("first", "test", "who")) == set(map(str, range(150, 200)))


def test_a_second_training_knows_each_members_own_people(init, two_members):
    init(*two_members, *FLAGS, "--out=first")
    later = export("north-test", range(200, 300)), export("east", range(260))
    printed = init("north.csv", "south.csv", *later, "--from=first", "--out=second")
    assert "Left out" not in printed
    assert read_people("second", "north", "test") == set(range(200, 300))
    held_out = {n for n in read_people("first", "south", "test") if n < 260}
    assert read_people("second", "east", "test") == held_out


@pytest.fixture
def private(init):
    """The files of three members that have spent a budget."""
    files = export("north", range(300)), export("south", range(40)), export("west", range(40))
    init(*files, *FLAGS, "--epsilon=3", "--out=first")
    finish("first")
    return files


@pytest.mark.promise
def test_with_a_budget_the_user_must_say_that_the_ids_are_other_people(init, private):
    export("south", range(100))
    assert "--ids" in init(*private, "--from=first", "--out=second", code=1)
    assert not Path("second").exists()
    init(*private, "--from=first", "--ids=own", "--out=second")
    sides = read_people("second", "south", "train") | read_people("second", "south", "test")
    assert sides == set(range(100))
    export("west", range(100))
    assert "Left out" not in init(*private, "--from=second", "--out=third")


@pytest.mark.promise
@pytest.mark.parametrize("flags", [[], ["--ids=own"]])
def test_a_renamed_file_gives_nobody_a_fresh_ledger(init, private, flags):
    renamed = export("north-2027", range(300), about="another note")
    printed = init(renamed, *private[1:], "--from=first", *flags, "--out=second", code=1)
    assert "north no longer takes part" in printed
    assert not Path("second").exists()


@pytest.mark.promise
@pytest.mark.parametrize("people", [40, 300])
def test_swapped_files_give_nobody_a_fresh_ledger(init, private, people):
    export("north", range(people), about="south")
    export("south", range(people), about="north")
    printed = init(*private, "--from=first", "--ids=own", "--out=second", code=1)
    assert "swapped" in printed
    assert not Path("second").exists()


@pytest.mark.promise
def test_swapped_files_are_known_after_a_training_on_other_records(init, private):
    for name in ("north", "south"):
        export(name, range(40), about=f"february in the {name}")
    init(*private, "--from=first", "--ids=own", "--out=second")
    export("north", range(40), about="south")
    export("south", range(40), about="north")
    assert "swapped" in init(*private, "--from=second", "--ids=own", "--out=third", code=1)


def test_a_few_equal_records_are_no_swap(init, private):
    rows = [
        {
            "Message": f"{'north' if n % 10 == 0 else 'south'} says {n}",
            "Queue": "mx"[n % 2],
            "who": n,
        }
        for n in range(40)
    ]
    write_table(rows, "south.csv")
    init(*private, "--from=first", "--ids=own", "--out=second")
