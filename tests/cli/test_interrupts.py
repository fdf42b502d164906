"""One Ctrl-C ends any command with exit code 130, even where Python cannot raise it."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

PATHS = os.pathsep.join(str(Path(__file__).parents[2] / name) for name in ("operator", "trainer"))

PROGRAM = """
import contextlib, os, signal, subprocess, sys, time
from pydantic_core import SchemaValidator, core_schema

def press_ctrl_c(*_):
    signal.raise_signal(signal.SIGINT)

def fail(*_):
    raise ValueError("a fault")

def in_a_finalizer(action):
    type("Finalized", (), {{"__del__": action}})()

def in_a_class(action):
    type("Model", (), {{"field": type("Field", (), {{"__set_name__": action}})()}})

def in_a_lazy_import(action):
    try:
        in_a_class(action)
    except RuntimeError as error:
        raise ImportError from error

def in_a_schema(action):
    check = type("Check", (), {{"__call__": print, "__getattr__": action, "__repr__": action}})
    SchemaValidator(core_schema.no_info_plain_validator_function(check()))

def where_errors_are_cleared(action):
    with contextlib.suppress(BaseException):
        action()

def before_a_cleanup(action):
    try:
        action()
    finally:
        time.sleep(1)
        print("clean")

def beside_a_child(action):
    read_end, _ = os.pipe()
    with subprocess.Popen([sys.executable, "-c", "import os; os.read(0, 1)"], stdin=read_end):
        action()

class Finder:
    def find_spec(name, path, target=None):
        if name == "fedoperator.cli.habits":
            {code}

sys.meta_path.insert(0, Finder)
from fedoperator.cli.main import main
{before}
code = main(["version"])
{afterwards}
sys.exit(code)
"""


def _run_while_loading(code, before="", afterwards=""):
    return subprocess.run(
        [sys.executable, "-c", PROGRAM.format(code=code, before=before, afterwards=afterwards)],
        env={"PYTHONPATH": PATHS},
        capture_output=True,
        text=True,
        timeout=60,
    )


@pytest.mark.parametrize(
    "place",
    ["in_a_finalizer", "in_a_class", "in_a_lazy_import", "in_a_schema", "where_errors_are_cleared"],
)
def test_ctrl_c_is_neither_lost_nor_a_stack_trace(place):
    done = _run_while_loading(f"{place}(press_ctrl_c); time.sleep(20)")
    assert (done.returncode, done.stdout, done.stderr) == (130, "", "")


@pytest.mark.parametrize(
    ("place", "code"), [("in_a_finalizer", 0), ("in_a_class", 1), ("in_a_schema", 1)]
)
def test_any_other_error_there_is_still_shown(place, code):
    done = _run_while_loading(f"{place}(fail)")
    assert done.returncode == code
    assert "ValueError: a fault" in done.stderr


@pytest.mark.parametrize("end", ["pass", "sys.exit(0)"])
def test_a_command_that_ends_first_reports_ctrl_c_and_its_caller_gets_no_second_one(end):
    done = _run_while_loading(f"in_a_finalizer(press_ctrl_c); {end}", afterwards="time.sleep(1)")
    assert (done.returncode, done.stderr) == (130, "")


@pytest.mark.parametrize("first", ["pass", "in_a_finalizer(press_ctrl_c)"])
def test_a_slow_cleanup_is_not_interrupted_again(first):
    done = _run_while_loading(f"{first}; before_a_cleanup(press_ctrl_c)")
    assert (done.returncode, done.stdout, done.stderr) == (130, "clean\n", "")


def test_ctrl_c_does_not_wait_for_a_child():
    done = _run_while_loading("beside_a_child(press_ctrl_c)")
    assert (done.returncode, done.stderr) == (130, "")


def test_a_background_job_still_ignores_ctrl_c():
    ignore = "signal.signal(signal.SIGINT, signal.SIG_IGN)"
    done = _run_while_loading("press_ctrl_c()", before=ignore)
    assert (done.returncode, done.stderr) == (0, "")
