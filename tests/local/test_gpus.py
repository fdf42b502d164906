"""Runs whole trainings on GPUs that only CUDA_VISIBLE_DEVICES names, with a lock for each card."""

import pytest

from tests.support.local.federation import Federation

pytestmark = pytest.mark.processes

SCRIPT = """
import fcntl, os, time
import numpy
from fedtrain import rounds

visible, given = os.environ["CUDA_VISIBLE_DEVICES"], os.environ.get("FEDTRAIN_GPUS")
if visible:
    card = open(f"card-{visible}", "w")
    fcntl.flock(card, fcntl.LOCK_EX | fcntl.LOCK_NB)
model = {"w": numpy.zeros(2, "f")}
for rnd in rounds(model, evaluate=lambda model: {"loss": 1.0}):
    model["w"] += 1
    time.sleep(0.2)
    with open("used", "a") as used:
        used.write(f"{rnd.number} {rnd.participant} {visible or None} {given}\\n")
    rnd.submit(samples=1)
"""


def ask_for(federation: Federation, gpus: int, names: str = "abc", **spec) -> Federation:
    (federation.folder / "train.py").write_text(SCRIPT)
    trainer = {"command": ["python", "train.py"], "resources": {"limits": {"nvidia.com/gpu": gpus}}}
    return federation.of({name: [] for name in names}, trainer=trainer, retries=0, **spec)


def read_use(federation: Federation) -> list[list[str]]:
    return sorted(line.split() for line in (federation.folder / "used").read_text().splitlines())


@pytest.mark.parametrize(
    ("cards", "pods"),
    [
        ("GPU-a", "Resident"),
        ("4,5,6,7", "Resident"),
        pytest.param("GPU-a", "PerRound", marks=pytest.mark.release),
        pytest.param("1,0", "Resident", marks=pytest.mark.release),
        pytest.param("1,0", "PerRound", marks=pytest.mark.release),
        pytest.param("4,5,6,7", "PerRound", marks=pytest.mark.release),
    ],
)
def test_three_participants_never_share_a_card(federation: Federation, cards: str, pods: str):
    ask_for(federation, 1, pods=pods, evaluation={"by": "a"})
    result = federation.run("--jobs=8", "--give-up-after=1s", CUDA_VISIBLE_DEVICES=cards)
    assert result.returncode == 0, result.stderr
    logs = "".join(log.read_text() for log in (federation.out / "logs").iterdir())
    assert "BlockingIOError" not in logs
    used, count = read_use(federation), len(cards.split(","))
    assert [line[:2] for line in used] == [[number, name] for number in "12" for name in "abc"]
    assert {line[2] for line in used} >= set(cards.split(",")[:3])
    assert {line[3] for line in used} == {"1"}
    takes_turns = pods == "Resident" and count < 3
    assert ("new processes for each task" in result.stderr) == takes_turns
    assert "trainer.resources" not in result.stdout


@pytest.mark.release
def test_without_gpus_it_warns_once_and_uses_the_cpu(federation: Federation):
    result = ask_for(federation, 1, "ab", rounds=1).run(CUDA_VISIBLE_DEVICES="")
    assert result.returncode == 0, result.stderr
    assert result.stderr.count("on the CPU") == 1
    assert read_use(federation) == [["1", name, "None", "None"] for name in "ab"]


def test_a_script_that_asks_for_too_many_gpus_is_refused_before_it_starts(federation: Federation):
    result = ask_for(federation, 2, "a", rounds=1).run(CUDA_VISIBLE_DEVICES="0")
    assert result.returncode == 1
    assert "a asks for 2 GPUs, but this machine has 1" in result.stderr
    assert not list(federation.out.glob("logs/*"))


@pytest.mark.release
def test_a_resident_script_gives_up_the_only_card_for_the_baseline_alone(federation: Federation):
    evaluation = {"by": "Participants", "baselines": ["Alone"]}
    ask_for(federation, 1, "a", pods="Resident", evaluation=evaluation)
    result = federation.run("--give-up-after=1s", CUDA_VISIBLE_DEVICES="0")
    assert result.returncode == 0, result.stderr
    assert federation.status["baselines"]["participants"][0]["alone"] == {"loss": 1.0}
