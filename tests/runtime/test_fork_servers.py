"""A forked recipe task is like a new process, and shares no secret with another task."""

import contextlib
import fcntl
import os
import signal
import termios
import time

import pytest

from fedoperator.runtime import processes
from fedtrain.supervisor.fork_choice import is_task_variable
from tests.support.local.probed_forks import DRAWS, SECRETS, STATE, ProbedForks

pytestmark = [pytest.mark.processes, pytest.mark.linux, pytest.mark.real_python]

NO_IMPORTS = """
from unittest.mock import Mock
sys.modules["torch"] = importlib.import_module = Mock(initial_seed=lambda: 2**50)
"""
"""For a server that will fail, or whose imports don't matter."""


@pytest.fixture(scope="module")
def forks(tmp_path_factory):
    with contextlib.closing(ProbedForks(tmp_path_factory.mktemp("forks"))) as made:
        yield made


@pytest.fixture
def own_forks(tmp_path):
    with contextlib.closing(ProbedForks(tmp_path)) as made:
        yield made


def until(condition):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, "it did not happen in time"
        time.sleep(0.02)


def test_a_fork_has_the_state_of_a_new_process(forks):
    fork, new = (forks.start(STATE, forks=one, DATA="own").read_report() for one in (True, False))
    assert (fork.pop("is_fork"), new.pop("is_fork")) == (True, False)
    assert fork == new


@pytest.mark.parametrize(
    ("code", "ending"),
    [
        ("print('output')", "exit 0"),
        ("sys.exit('its last words')", "exit 1"),
        ("os.kill(os.getpid(), signal.SIGKILL)", "exit -9"),
        ("import atexit; atexit.register(print, 'at exit')", "at exit"),
    ],
)
def test_a_fork_has_the_log_and_exit_code_of_a_new_process(forks, code, ending):
    fork, new = (forks.start(code, forks=one).read_log() for one in (True, False))
    assert ending in fork
    assert "a library warns" in fork
    assert sorted(fork.splitlines()) == sorted(new.splitlines())  # two streams have no order


@pytest.mark.promise
def test_forks_share_no_generator(forks):
    one, other = (forks.start(DRAWS).read_report() for _ in range(2))
    assert (one.pop("is_fork"), other.pop("is_fork")) == (True, True)
    assert [name for name in one if one[name] == other[name]] == []


@pytest.mark.promise
def test_a_fork_has_no_variable_of_another_task_in_its_memory(own_forks):
    variables = {
        "east": {"HF_TOKEN": "token-of-east"},
        "north": {"FEDTRAIN_TASK": "task-of-north", "DATA": "data-of-north"},
        "south": {"FEDTRAIN_TASK": "task-of-south"},
    }
    for name, own in variables.items():
        report = own_forks.start(SECRETS, IN_SERVER=NO_IMPORTS, **own).read_report()
        assert report == {"found": [name], "is_fork": True}
    assert len(own_forks.list_servers()) == 2


def test_the_imports_read_no_variable_of_a_task_and_leave_the_gpu_alone(forks):
    code = """
import sitecustomize
report(read=sorted(sitecustomize.variables_read), gpu_calls=sitecustomize.gpu_calls)
"""
    report = forks.start(code).read_report()
    assert "HF_HUB_OFFLINE" in report["read"]
    assert report["gpu_calls"] == []
    # `import fedtrain` looks for a task only for pools before the loop, which no recipe starts.
    harmless = {"FEDTRAIN_LOCAL", "FEDTRAIN_PROGRAM", "FEDTRAIN_TASK"}
    assert set(filter(is_task_variable, report["read"])) == harmless


LINGERS = """
subprocess.Popen(["sleep", "300"], start_new_session=True)
signal.signal(signal.SIGTERM, lambda *_: os._exit(5))
report()
time.sleep(300)
"""


def start_lingering(forks, **variables):
    task = forks.start(LINGERS, **variables)
    until(task.report_file.exists)
    return task


def test_sigterm_reaches_a_fork_and_its_descendants_end_with_it(forks):
    task = start_lingering(forks)
    task.launcher.terminate()
    assert "exit 5" in task.read_log()
    until(lambda: not processes.find_marked(task.marker))


def test_a_fork_has_its_tasks_mark_and_ends_with_a_killed_launcher(forks):
    task = start_lingering(forks)
    assert len(processes.find_marked(task.marker)) == 4  # launcher, keeper, fork and `sleep`
    task.launcher.kill()
    task.launcher.wait(60)
    until(lambda: not processes.find_marked(task.marker))


def test_a_fork_can_end_in_order_if_a_scheduler_signals_every_process(forks):
    task = start_lingering(forks)
    for pid in processes.find_marked(task.marker):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
    assert "exit 5" in task.read_log()


def test_a_fork_outlives_its_server_and_the_next_task_gets_another(own_forks):
    task = start_lingering(own_forks, IN_SERVER=NO_IMPORTS)
    (server,) = own_forks.list_servers()
    os.kill(server, signal.SIGKILL)
    os.waitid(os.P_PID, server, os.WEXITED | os.WNOWAIT)
    task.launcher.terminate()
    assert "exit 5" in task.read_log()
    assert own_forks.start("report()", IN_SERVER=NO_IMPORTS).read_report()["is_fork"]
    assert len(own_forks.list_servers()) == 2


@pytest.mark.parametrize(
    "trouble",
    [
        "importlib.import_module = lambda name: 1 / 0",
        "importlib.import_module = lambda name: os.open(os.devnull, os.O_RDONLY)",
        "threading.Thread(target=time.sleep, args=(300,), daemon=True).start()",
    ],
    ids=["an import fails", "an import opens a device", "a thread runs"],
)
def test_tasks_start_as_new_processes_if_forking_is_not_safe(own_forks, trouble):
    for _ in range(2):
        task = own_forks.start("report()", IN_SERVER=NO_IMPORTS + trouble)
        assert not task.read_report()["is_fork"]
    assert len(own_forks.list_servers()) == 1


def test_a_signal_does_not_wait_for_the_imports(own_forks):
    task = own_forks.start("time.sleep(300)", IN_SERVER="time.sleep(300)")
    until(own_forks.list_servers)
    task.launcher.terminate()
    assert "exit -15" in task.read_log()


def test_a_server_on_which_a_launcher_gave_up_is_replaced(own_forks):
    own_forks.start("report()", IN_SERVER=NO_IMPORTS).read_report()
    os.kill(own_forks.list_servers()[0], signal.SIGSTOP)
    task = own_forks.start("report()", IN_SERVER=NO_IMPORTS)
    until(lambda: has_unread_request(own_forks))
    task.launcher.terminate()
    assert "exit -15" in task.read_log()
    assert own_forks.start("report()", IN_SERVER=NO_IMPORTS).read_report()["is_fork"]
    assert len(own_forks.list_servers()) == 2


def has_unread_request(forks):
    (server,) = forks.servers._servers.values()
    return any(fcntl.ioctl(server.requests, termios.TIOCOUTQ, bytes(4)))


def test_only_the_servers_that_were_used_last_stay_alive(own_forks):
    for name in "abaca":
        assert own_forks.start("report()", IN_SERVER=NO_IMPORTS, OWN=name).read_report()["is_fork"]
    assert [os.path.exists(f"/proc/{pid}") for pid in own_forks.list_servers()] == [
        True,
        False,
        True,
    ]
