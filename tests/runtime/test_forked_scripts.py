"""A forked script behaves like a new process, so that a local run stays a true rehearsal."""

import contextlib
import gzip
import os

import pytest

from fedoperator.runtime.fork_servers import describe_participant
from fedtrain.supervisor.fork_choice import is_task_variable
from fedtrain.supervisor.fork_client import ForkOffer
from tests.support.local.federation import PATHS
from tests.support.local.probed_forks import DRAWS, SECRETS, STATE, ProbedForks
from tests.support.rounds.simulator import a_training
from tests.support.tiers import for_release

pytestmark = [pytest.mark.processes, pytest.mark.linux, pytest.mark.real_python]

NUMPY = "import numpy"


@pytest.fixture
def forks(tmp_path):
    with contextlib.closing(ProbedForks(tmp_path)) as made:
        yield made


def compare(forks, code, head=NUMPY, *, is_fork=True):
    """What the code reports, which must be the same in a fork and in a new process."""
    fork, new = (forks.start(code, head=head, forks=one).read_report() for one in (True, False))
    assert (fork.pop("is_fork"), new.pop("is_fork")) == (is_fork, False)
    assert fork == new
    return fork


def test_a_fork_has_the_state_of_a_new_process(forks):
    main = "name=__name__, file=__file__, first=sys.argv[0], "
    main += "is_main=vars(sys.modules['__main__']) is globals(),"
    assert compare(forks, STATE.replace("report(", f"report({main}"))["is_main"]


def test_a_variable_that_a_script_sets_before_an_import_comes_in_time(forks):
    head = "import os\nos.environ['NPY_DISABLE_CPU_FEATURES'] = 'X86_V3'\nwas_late = "
    head += "'numpy' in __import__('sys').modules\nimport numpy"
    assert compare(forks, "report(was_late=was_late)", head) == {"was_late": False}


def test_a_scripts_own_module_runs_in_each_task(forks):
    (forks.folder / "own.py").write_text("import os, numpy\nPART = os.environ['PART']")
    offer = ForkOffer(own_variables=["PART"])
    for part in "01":
        task = forks.start("report(part=own.PART)", head="import own", offer=offer, PART=part)
        assert task.read_report() == {"part": part, "is_fork": True}
    assert len(forks.list_servers()) == 1


def test_a_module_named_like_one_of_the_servers_is_still_the_scripts_own(forks):
    (forks.folder / "secrets.py").write_text("KEY = 1\nfrom os import urandom as randbits")
    code = "import secrets; report(key=secrets.KEY)"
    assert compare(forks, code, is_fork=False) == {"key": 1}


@pytest.mark.parametrize("name", ["OMP_NUM_THREADS", "HF_HOME", "CUDA_VISIBLE_DEVICES", "YAML_X"])
def test_participants_that_differ_in_a_librarys_variable_get_their_own_servers(forks, name):
    for value in "12":
        offer = ForkOffer(own_variables=[name])
        forks.start("report()", head="import yaml", offer=offer, **{name: value}).read_report()
    assert len(forks.list_servers()) == 2


def test_the_loops_imports_read_no_variable_of_a_task(forks):
    code = "import sitecustomize; report(read=sorted(sitecustomize.variables_read))"
    read = forks.start(code, head="from fedtrain import rounds").read_report()["read"]
    # A fork does itself what `import fedtrain` does for a task.
    harmless = {"FEDTRAIN_LOCAL", "FEDTRAIN_PROGRAM", "FEDTRAIN_TASK"}
    assert set(filter(is_task_variable, read)) == harmless


def test_two_groups_have_different_hash_seeds(forks):
    code = "report(hash=hash('label'))"
    tasks = (forks.start(code, head=NUMPY, offer=ForkOffer(group=n % 2)) for n in range(3))
    first, second, third = (task.read_report()["hash"] for task in tasks)
    assert first == third != second


def test_participants_take_turns_and_own_the_variables_in_which_they_differ():
    def member(name):
        variables = [{"name": "PART", "value": name}, {"name": "SPLIT", "value": "iid"}]
        return {"name": name, "trainer": {"env": variables}}

    spec = a_training(participants=[*map(member, "abc")]).spec
    offers = [describe_participant(spec, name) for name in "abc"]
    assert offers == [ForkOffer(own_variables=["PART"], group=group) for group in (0, 1, 0)]


@pytest.mark.promise
def test_forks_share_no_generator(forks):
    head = "import numpy, torch  # TORCH, which spares this test the compiler's imports"
    one, other = (forks.start(DRAWS, head=head).read_report() for _ in range(2))
    assert (one.pop("is_fork"), other.pop("is_fork")) == (True, True)
    assert [name for name in one if one[name] == other[name]] == []


@pytest.mark.promise
def test_a_fork_has_no_variable_of_another_participant_in_its_memory(forks):
    offer = ForkOffer(own_variables=["PASSWORD", "HF_TOKEN"])
    variables = {"east": "HF_TOKEN", "north": "PASSWORD", "south": "PASSWORD"}
    for name, variable in variables.items():
        task = forks.start(SECRETS, head="", offer=offer, **{variable: f"secret-of-{name}"})
        assert task.read_report() == {"found": [name], "is_fork": True}
    assert len(forks.list_servers()) == 2


LEAVES_FILES_OPEN = """
import atexit, gzip, numpy
plain = open("plain", "w")
packed = gzip.open("packed", "wt")
numpy.kept_by_a_library = open("kept", "w")
for file in (plain, packed, numpy.kept_by_a_library):
    file.write("text")
atexit.register(lambda: plain.write(" and more"))
"""


@pytest.mark.parametrize(("end", "code"), [("", 0), ("sys.exit()", 0), ("sys.exit(3)", 3)])
def test_files_that_a_script_leaves_open_are_complete(forks, end, code):
    log = forks.start(LEAVES_FILES_OPEN + end, head=NUMPY).read_log()
    assert log == f"exit {code} ''\n"
    assert (forks.folder / "plain").read_text() == "text and more"
    assert gzip.decompress((forks.folder / "packed").read_bytes()) == b"text"
    assert (forks.folder / "kept").read_text() == "text"


@pytest.mark.parametrize("opening", ["Log()", "libc.fopen(b'log', b'w')"])
def test_what_only_pythons_exit_would_write_is_written(forks, opening):
    code = f"""
import ctypes
libc = ctypes.CDLL(None)
libc.fopen.restype = ctypes.c_void_p

class Log:
    def __del__(self, open=open):
        with open("log", "w") as file:
            json.dump(12, file)

log = {opening}
if isinstance(log, int):
    libc.fputs(b"12", ctypes.c_void_p(log))
"""
    assert forks.start(code, head=NUMPY).read_log() == "exit 0 ''\n"
    assert (forks.folder / "log").read_text() == "12"


def start_with_library(forks, source, **variables):
    """A task that reports `draw()` of an installed package with this source."""
    (folder := forks.folder / "site-packages").mkdir(exist_ok=True)
    (folder / "team.py").write_text(f"import os, random, numpy as np\n{source}")
    paths = os.pathsep.join([PATHS, str(forks.folder), str(folder)])
    offer = ForkOffer(own_variables=list(variables))
    code = "report(value=team.draw())"
    task = forks.start(code, head="import team", offer=offer, PYTHONPATH=paths, **variables)
    return task.read_report()["value"]


def test_an_installed_package_that_reads_a_participants_variable_gets_it(forks):
    source = "part = os.environ.get('PART', 'none')\ndraw = lambda: part"
    assert [start_with_library(forks, source, PART=part) for part in "ab"] == ["a", "b"]


@pytest.mark.promise
@pytest.mark.parametrize(
    ("source", "is_repeatable"),
    [
        ("own = np.random.default_rng(); draw = own.random", False),
        ("own = random.Random(); draw = own.random", False),
        ("own = np.random.default_rng(0); draw = own.random", True),
        ("own = random.Random(); own.seed(0); draw = own.random", True),
        ("np.random.seed(0); draw = np.random.random", True),
        ("random.seed(0); draw = random.random", True),
    ],
)
def test_an_installed_packages_generator_draws_as_in_a_new_process(forks, source, is_repeatable):
    one, other = (start_with_library(forks, source) for _ in range(2))
    assert (one == other) == is_repeatable


@pytest.mark.parametrize(
    "head",
    [
        "import pyarrow",
        pytest.param(
            "import torch, datasets, pandas, peft, sklearn.metrics, scipy.stats\n"
            "from transformers import Trainer\nfrom fedtrain import hf, rounds",
            marks=for_release,
            id="Trainer",
        ),
    ],
)
def test_the_usual_libraries_can_be_forked(forks, head):
    assert forks.start("report()", head=head).read_report()["is_fork"]


@pytest.mark.parametrize("head", ["import no_such_library", "import numpy.nothing", "def ("])
def test_a_script_reports_its_own_faults(forks, head):
    fork, new = (forks.start("", head=head, forks=one).read_log() for one in (True, False))
    assert fork.splitlines()[-2:] == new.splitlines()[-2:]
    assert "exit 1" in fork


def test_several_ranks_start_as_new_processes(forks):
    assert not forks.start("report()", head=NUMPY, PET_NNODES="2").read_report()["is_fork"]
