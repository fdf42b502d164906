"""`make mutants` makes the mistakes that it lists, and its counts are true."""

import ast
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.mutants import __main__ as command
from tests.mutants.mutations import find_mutants
from tests.support.kubectl import ROOT


@pytest.fixture
def source(tmp_path, monkeypatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return Path("shop.py")


@pytest.mark.parametrize(
    ("code", "replacements"),
    [
        ("a < b <= c", ["a <= b <= c", "a < b < c"]),
        ("a and b and c", ["b and c", "a and c", "a and b"]),
        ("not any(a)", ["any(a)", "all(a)"]),
        ("min(a - 1)", ["max(a - 1)", "a + 1", "2"]),
        ("[a for a in b if a]", ["True", "False"]),
        ("if a := b: pass", ["(a := b) or True", "(a := b) and False"]),
        ("@cache(8)\ndef f(a: Literal[1] = True): return a + 's'", ["False"]),
    ],
)
def test_each_mutant_makes_one_mistake(source, code, replacements) -> None:
    source.write_text(code)
    assert [ast.unparse(one.replacement) for one in find_mutants(["."])] == replacements


def test_a_place_names_a_line_or_one_of_its_mutants(source) -> None:
    source.write_text("a or b\n" * 10)
    found = find_mutants(["shop.py:2:2", "shop.py:1", "shop.py:1:1"])
    assert [one.place for one in found] == ["shop.py:1:1", "shop.py:1:2", "shop.py:2:2"]
    with pytest.raises(ValueError, match="11 has no mutants"):
        find_mutants(["shop.py:11"])


def test_the_default_sources_and_tests_exist() -> None:
    assert [name for name in command.SOURCES + command.TESTS if not any(ROOT.glob(name))] == []


SHOP = """\
import functools
CHECKED = 1
UNCHECKED = 1
@functools.cache
def cached(a): return -a
def for_fixture(a): return -a
def unchecked(a): return -a
def unused(a): return -a
def wait():
    while False: pass
class Cart:
    @property
    def size(self): return 1
"""
SHOP_TESTS = """\
import pytest, shop
@pytest.fixture(scope="module")
def shared(): return shop.for_fixture(1)
def test_fills_the_caches(shared): shop.cached(1)
def test_cached(): assert shop.cached(1) == -1
def test_shared(shared): assert shared == -1
def test_constant(): assert shop.CHECKED == 1
def test_property(): assert shop.Cart().size == 1
def test_passes_only_once(left=[1]): shop.unchecked(left.pop())
def test_checks_nothing(): shop.unchecked(1), shop.wait()
@pytest.mark.release
def test_is_not_quick(): assert shop.unused(1) == -1
"""


def run_mutants(source: Path, tests: str) -> subprocess.CompletedProcess[str]:
    source.write_text(SHOP)
    Path("test_shop.py").write_text(tests)
    options = ["--sources=shop.py", "--tests=test_shop.py", "--grace=1", "--seed=1"]
    return subprocess.run(
        [sys.executable, "-m", command.__package__, *options],
        env=os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        timeout=120,
    )


@pytest.mark.release
@pytest.mark.processes
def test_caches_hide_no_mutant_and_a_failure_of_its_own_catches_none(source) -> None:
    ended = run_mutants(source, SHOP_TESTS)
    assert set(re.findall(r"^shop\.py:(.*)", ended.stdout, re.MULTILINE)) == {
        "3:1 survived: 1  ->  2",
        "7:1 survived: -a  ->  a",
        "8:1 survived unreached: -a  ->  a",
        "10:1 timed out: False  ->  True",
    }
    assert "4 caught, 3 survived (1 of them unreached), 1 timed out, 0 not tried" in ended.stdout
    assert "leaving out test_shop.py::test_passes_only_once" in ended.stdout
    assert (ended.returncode, source.read_text()) == (0, SHOP)


@pytest.mark.processes
def test_no_mutant_is_tried_if_a_test_fails_without_one(source) -> None:
    ended = run_mutants(source, "def test_broken(): assert False")
    assert ended.returncode == 1
    assert "test_broken" in ended.stdout
    assert "8 not tried" in ended.stdout
