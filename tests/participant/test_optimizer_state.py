"""`spec.optimizerState`: one process for all rounds gives the same result as one process for each
round.
"""

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from torch import nn
from torch.nn import functional

from fedtrain import rounds
from fedtrain.checkpoint import storage, tensor_writer
from fedtrain.checkpoint.optimizer_state import OptimizerState
from fedtrain.checkpoint.optimizer_tensors import get_hyperparameters
from fedtrain.contract import SCRATCH_ENV
from fedtrain.distributed.collective import SingleRank
from fedtrain.distributed.error_sync import SyncedRanks
from fedtrain.errors import ContractError, ExchangeError, TryAgain
from fedtrain.models.factory import create_weights
from fedtrain.participant.exchange_store import Store
from fedtrain.participant.head_start import HeadStart
from fedtrain.participant.local_layers import LocalLayers
from fedtrain.participant.session import Session
from fedtrain.participant.task_source import TaskSource

pytestmark = pytest.mark.processes


class Site:
    """Participant north with a model and an optimizer; each instance stands for one process."""

    def __init__(
        self, federation: Any, kind: str = "AdamW", state: str = "Keep", resident: bool = False
    ) -> None:
        torch.manual_seed(0)
        self.federation, self.state = federation, state
        self.model = nn.Sequential(nn.Linear(3, 4), nn.Linear(4, 1, dtype=torch.float32))
        options = {"momentum": 0.9} if kind == "SGD" else {}
        self.optimizer = getattr(torch.optim, kind)(self.model.parameters(), lr=0.1, **options)
        # A resident process makes its `OptimizerState` only once, before the first round.
        self.kept = OptimizerState(self.model, self.optimizer, SingleRank()) if resident else None

    def enter(self, number: int, attempt: int = 1) -> Iterator[Any]:
        task = self.federation.exchange.train(
            round=number, attempt=attempt, optimizer_state=self.state
        )
        if self.kept is None:
            self.federation.perform(task)
            yield from rounds(self.model, optimizer=self.optimizer)
            return
        weights = create_weights(self.model)
        store = Store(root=self.federation.exchange.root, task=task)
        ranks = SyncedRanks(SingleRank())
        session = Session(
            store=store,
            ranks=ranks,
            layers=LocalLayers(all_weights=weights),
            report_done=lambda task, receipt: None,
            model=self.model,
            optimizer_state=self.kept,
            head_start=HeadStart(self.optimizer, TaskSource(store.root, task, ranks), ranks),
        )
        store.load(weights)
        yield from session.train()

    def train(self, number: int, attempt: int = 1) -> str:
        """Train a round that also lowers the learning rate; return the update's digest."""
        for rnd in self.enter(number, attempt):
            x = torch.randn(8, 3, generator=torch.Generator().manual_seed(rnd.seed))
            for _ in range(3):
                loss = functional.mse_loss(self.model(x), x.sum(1, keepdim=True))
                self.optimizer.zero_grad()
                loss.backward()
                self.optimizer.step()
                self.optimizer.param_groups[0]["lr"] *= 0.5
            rnd.submit(samples=8)
        exchange = self.federation.exchange
        return str(exchange.receipt(exchange.train(round=number, attempt=attempt)).digest)

    def began(self, number: int, attempt: int) -> dict[str, torch.Tensor]:
        """The optimizer's state at the start of an attempt that is not submitted."""
        loop = self.enter(number, attempt)
        next(loop)
        slots = self.optimizer.state.get(self.model[0].weight, {})
        found = {name: value.clone() for name, value in slots.items()}
        loop.close()
        return found


@pytest.fixture
def federation(federation: Any) -> Any:
    torch.manual_seed(0)
    federation.begin(nn.Sequential(nn.Linear(3, 4), nn.Linear(4, 1)))
    return federation


def play(federation: Any, site: Any) -> list[str]:
    """Train three rounds; the second round has two attempts, of which the first is accepted."""
    digests = [site().train(1)]
    federation.accept(1, {"north": (1, 1)})
    digests += [site().train(2, attempt=1), site().train(2, attempt=2)]
    federation.accept(2, {"north": (2, 1)})
    return [*digests, site().train(3)]


@pytest.mark.parametrize("kind", ["AdamW", "SGD"])
@pytest.mark.parametrize("state", ["Keep", "Reset"])
def test_many_rounds_in_one_process_are_those_of_a_process_each(
    federation: Any, kind: str, state: str
) -> None:
    before = federation.exchange.model
    resident = Site(federation, kind, state, resident=True)
    in_one = play(federation, lambda: resident)
    for folder in ("updates", "global/1", "global/2"):
        shutil.rmtree(federation.exchange.root / folder)
    shutil.rmtree(federation.scratch, ignore_errors=True)
    federation.exchange.model = before
    in_many = play(federation, lambda: Site(federation, kind, state))
    assert in_one == in_many
    assert in_one[1] == in_one[2]  # both attempts at round 2 begin with the same state


def test_the_state_of_the_last_accepted_round_is_restored_to_the_bit(federation: Any) -> None:
    site = Site(federation)
    site.train(1)
    kept = {n: v.clone() for n, v in site.optimizer.state[site.model[0].weight].items()}
    federation.accept(1, {"north": (1, 1)})
    site.train(2)  # the aggregator refuses the update of round 2
    federation.accept(2, {"north": (1, 1)})
    again = Site(federation).began(3, 1)
    assert sorted(again) == ["exp_avg", "exp_avg_sq", "step"]
    for name, value in kept.items():
        assert torch.equal(again[name], value), name
        assert again[name].dtype == value.dtype
    assert again["step"].item() == 3


def test_reset_begins_with_nothing_and_the_learning_rate_is_the_scripts(federation: Any) -> None:
    site = Site(federation, state="Reset")
    site.train(1)
    federation.accept(1, {"north": (1, 1)})
    assert site.optimizer.param_groups[0]["lr"] == 0.1 * 0.5**3
    assert site.began(2, 1) == {}
    keeping = Site(federation)
    keeping.train(2, attempt=2)
    federation.accept(2, {"north": (2, 2)})
    other = Site(federation)
    assert other.began(3, 1) != {}
    assert other.optimizer.param_groups[0]["lr"] == 0.1


def test_rounds_begin_with_the_hyperparameters_that_the_script_set() -> None:
    model = nn.Linear(2, 1)
    optimizer = torch.optim.SGD(model.parameters(), lr=torch.tensor(0.5))
    kept = OptimizerState(model, optimizer, SingleRank())
    place = optimizer.param_groups[0]["lr"]
    torch.optim.lr_scheduler.StepLR(optimizer, 1)
    place.fill_(0.1)
    kept.reset()
    assert optimizer.param_groups[0]["lr"] is place
    assert place.item() == 0.5
    assert "initial_lr" not in get_hyperparameters(optimizer)[0]


def test_keep_without_an_optimizer_is_refused(federation: Any) -> None:
    federation.perform(federation.exchange.train(optimizer_state="Keep"))
    with pytest.raises(ContractError, match="pass optimizer= to rounds") as refused:
        next(rounds(Site(federation).model))
    assert refused.value.reason == "NoOptimizer"


def test_an_optimizer_without_a_state_dict_cannot_be_kept(federation: Any) -> None:
    federation.perform(federation.exchange.train(optimizer_state="Keep"))
    with pytest.raises(ContractError, match="no state_dict") as refused:
        next(rounds(Site(federation).model, optimizer=object()))
    assert refused.value.reason == "ResumeUnsupported"


def test_a_lost_scratch_starts_over_and_a_damaged_one_is_reported(
    federation: Any, capsys: pytest.CaptureFixture[str]
) -> None:
    Site(federation).train(1)
    federation.accept(1, {"north": (1, 1)})
    folder = Path(federation.scratch) / "digits-0123-456/north/optimizer/1-1"
    file = next(folder.glob("*.distcp"))
    whole = file.read_bytes()
    file.write_bytes(whole[:-20] + bytes(20))
    with pytest.raises(TryAgain, match="was changed or damaged since it was written") as failed:
        Site(federation).began(2, 1)
    assert failed.value.reason == "StateUnreadable"
    shutil.rmtree(folder)
    assert Site(federation).began(2, 1) == {}
    assert "the optimizer starts without it" in capsys.readouterr().err


def test_states_that_no_round_can_need_are_removed(federation: Any) -> None:
    for number in (1, 2, 3):
        Site(federation).train(number)
        federation.accept(number, {"north": (1, 1)})
    folder = Path(federation.scratch) / "digits-0123-456/north/optimizer"
    assert sorted(entry.name for entry in folder.iterdir()) == ["1-1", "3-1"]


def test_without_scratch_a_process_for_many_rounds_keeps_it_all_the_same(
    federation: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv(SCRATCH_ENV)
    site = Site(federation)
    site.train(1)
    federation.accept(1, {"north": (1, 1)})
    assert site.began(2, 1)["step"].item() == 3


class Momentum:
    """An optimizer for numpy arrays, as a training script could define it."""

    def __init__(self) -> None:
        self.velocity = np.zeros(4, np.float32)

    def state_dict(self) -> dict[str, Any]:
        return {"velocity": self.velocity}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        self.velocity[...] = state["velocity"]


def test_an_optimizer_for_arrays_is_kept_too(
    exchange: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from tests.support.participant.exchange import Federation

    federation = Federation(exchange, tmp_path, monkeypatch)
    federation.begin()
    for number, began in ((1, 0.0), (2, 1.0)):
        model, momentum = {"w": np.zeros(4, np.float32)}, Momentum()
        federation.perform(exchange.train(round=number, optimizer_state="Keep"))
        for rnd in rounds(model, optimizer=momentum):
            assert momentum.velocity[0] == began
            momentum.velocity += 1
            model["w"] += momentum.velocity
            rnd.submit(samples=1)
        federation.accept(number, {"north": (number, 1)})


@pytest.fixture
def reads(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The attempts whose saved state was read."""
    names, read = [], storage.read
    monkeypatch.setattr(
        storage, "read", lambda folder, ranks: names.append(folder.name) or read(folder, ranks)
    )
    return names


def test_a_resident_process_reads_its_state_only_after_a_rejected_update(
    federation: Any, reads: list[str]
) -> None:
    site = Site(federation, resident=True)
    for number in (1, 2):
        site.train(number)
        federation.accept(number, {"north": (1, 1) if number == 1 else (2, 1)})
    site.train(3)
    assert reads == []
    assert site.train(3, attempt=2) == Site(federation).train(3, attempt=3)
    assert reads == ["2-1", "2-1"]


@pytest.mark.parametrize("change", ["step", "overwrite"])
def test_what_a_script_does_to_its_optimizer_between_rounds_is_not_kept(
    federation: Any, change: str
) -> None:
    site = Site(federation, resident=True)
    site.train(1)
    federation.accept(1, {"north": (1, 1)})
    if change == "step":
        site.optimizer.step()
    else:
        site.optimizer.state[site.model[0].weight]["exp_avg"].zero_()
    torch.testing.assert_close(site.began(2, 1), Site(federation).began(2, 1), rtol=0, atol=0)


def test_large_tensors_have_a_file_each_and_the_state_is_restored(
    federation: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tensor_writer, "_FILE_BYTES", 0)
    site = Site(federation, resident=True)
    site.train(1)
    federation.accept(1, {"north": (1, 1)})
    assert len(list(Path(federation.scratch).rglob("*.distcp"))) >= 8
    torch.testing.assert_close(Site(federation).began(2, 1), site.began(2, 1), rtol=0, atol=0)


@pytest.mark.promise
@pytest.mark.parametrize(("kind", "moments"), [("AdamW", 2), ("SGD", 1)])
def test_a_round_does_not_begin_without_room_for_the_state(federation, monkeypatch, kind, moments):
    """A privacy budget would pay for the round before the state is saved."""
    site = Site(federation, kind)
    needed = (1 + moments) * sum(one.nbytes for one in site.model.parameters())
    usage = shutil.disk_usage(".")._replace(free=needed - 1)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    with pytest.raises(ExchangeError, match=f"needs {needed} bytes"):
        next(site.enter(1))
