"""The soak shares its time, stops, and says how to repeat what failed."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.soak.__main__ import main, soak
from tests.soak.searches import SEARCHES, SHORTEST, Search, choose_searches
from tests.support.kubectl import ROOT
from tests.support.local.federation import PATHS

pytestmark = pytest.mark.release


def a_search(folder: Path, name: str, program: str) -> Search:
    (folder / f"{name}.py").write_text(f"import sys, time\n{program}")
    return Search(name, f"{folder}/{name}.py {{seconds}} {{seed}}", overhead=0)


def test_a_failure_stops_no_other_search_and_is_printed_with_its_command(tmp_path, capfd) -> None:
    searches = [a_search(tmp_path, "bad", "sys.exit(1)"), a_search(tmp_path, "good", "")]
    assert soak(searches, 1000, seed=7) == 1
    bad, good = capfd.readouterr().out.splitlines()[-2:]
    assert re.fullmatch(rf"bad +FAILED .* again: python {tmp_path}/bad.py 500 7", bad)
    assert re.match("good +passed", good)
    assert soak(searches[1:], 1000, seed=7) == 0


def test_a_search_gets_the_time_that_earlier_ones_have_left(tmp_path, capfd) -> None:
    searches = [a_search(tmp_path, name, "print('seconds', sys.argv[1])") for name in "abc"]
    soak(searches, 30_000, seed=7)
    shares = [int(one) for one in re.findall(r"seconds (\d+)", capfd.readouterr().out)]
    assert shares == pytest.approx([10_000, 15_000, 30_000], rel=0.01)


def test_a_search_that_does_not_stop_is_ended_and_fails(tmp_path, capfd) -> None:
    assert soak([a_search(tmp_path, "endless", "time.sleep(600)")], 0.2, seed=7, grace=0) == 1
    assert "did not stop" in capfd.readouterr().out


def test_short_soaks_take_turns_and_name_what_they_left_out(tmp_path, capfd) -> None:
    chosen = [choose_searches(SEARCHES, 2 * SHORTEST, seed) for seed in range(30)]
    assert {len(some) for some in chosen} == {2}
    assert {search for some in chosen for search in some} == set(SEARCHES)
    assert soak([a_search(tmp_path, name, "") for name in "ab"], SHORTEST, seed=7) == 0
    assert capfd.readouterr().out.count("not run") == 1


@pytest.mark.parametrize("minutes", ["0", "-1", "nan", "inf", "soon"])
def test_the_minutes_are_a_positive_number(minutes: str, capsys) -> None:
    with pytest.raises(SystemExit, match="2"):
        main([f"--minutes={minutes}"])
    assert "--minutes" in capsys.readouterr().err.splitlines()[-1]


FALSE_PROPERTY = """
from hypothesis import Phase, given, settings, strategies

@settings(database=None, phases=[Phase.generate])
@given(strategies.integers(0, 2**64))
def test_small(number):
    assert number < 2**40, f"drew {number}"
"""


@pytest.mark.processes
def test_a_false_property_is_found_and_its_command_draws_the_same_example(tmp_path) -> None:
    (tmp_path / "conftest.py").write_text((ROOT / "tests/conftest.py").read_text())
    (tmp_path / "test_false.py").write_text(FALSE_PROPERTY)

    def run(command: str) -> tuple[str, str]:
        done = subprocess.run(
            f"{sys.executable} -m {command}",
            shell=True,
            cwd=tmp_path,
            env={**os.environ, "PYTHONPATH": os.pathsep.join([PATHS, str(ROOT)])},
            capture_output=True,
            text=True,
            timeout=120,
        )
        assert done.returncode == 1, done.stdout + done.stderr
        return re.findall(r"drew (\d+)", done.stdout)[0], done.stdout

    drawn, said = run("tests.soak.properties --seconds 60 --seed 1 test_false.py")
    (again,) = re.findall("again: (.*)", said)
    assert run(again)[0] == drawn
    assert run(again.replace("seed=1", "seed=2"))[0] != drawn


@pytest.mark.processes
def test_the_properties_of_this_project_run_under_its_own_pytest_settings() -> None:
    words = "-m tests.soak.properties --seconds 0 --seed 1 tests/common/test_yaml_text.py"
    done = subprocess.run(
        [sys.executable, *words.split()], cwd=ROOT, capture_output=True, text=True, timeout=120
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.splitlines()[-1] == "1 properties held, 0 failed"
