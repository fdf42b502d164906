"""A site gets the global model that its work names, even if connections break."""

import itertools
import json
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from benchmarks.harness.coordinator import Coordinator, until
from benchmarks.harness.relay import Relay
from fedoperator.protocol.offers import InvalidOffer, Offer
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.models import download
from fedoperator.sites.agent.models.download import ModelDamaged
from fedoperator.sites.agent.transfers import Transfers
from fedoperator.sites.agent.transport.client import GatewayClient
from fedoperator.sites.agent.transport.errors import RequestCancelled
from fedoperator.sites.records import storage
from tests.support.sites.http_proxy import Request, http_proxy
from tests.support.sites.typo import Typo

pytestmark = pytest.mark.processes
MIB = 2**20
PATIENCE = 60.0
"""Seconds after which a download counts as hanging."""

ROUNDS = itertools.count(200)


@pytest.fixture(scope="module", autouse=True)
def _north(coordinator: Coordinator) -> None:
    """Let the gateway accept the site north."""
    coordinator.know("north")


@dataclass
class Model:
    """A global model that the coordinator offers. folder: the model's folder at the site."""

    coordinator: Coordinator
    offer: Offer
    files: dict[str, int]
    folder: Path

    @property
    def source(self) -> Path:
        assert self.offer.task.model is not None
        return self.coordinator.root / self.offer.task.model.path

    def fetch(self, port: int | None = None, **changes: Any) -> None:
        """Fetch the global model as the site's agent does. port: the port of a relay to the
        gateway, or None. changes: arguments of `download.fetch_model` that differ from the offer.
        """
        assert self.offer.task.model is not None
        url = self.coordinator.url if port is None else f"http://127.0.0.1:{port}"
        client = GatewayClient(url, "north", self.coordinator.keys["north"])
        told = {"files": self.files, "digest": self.offer.task.model.digest, **changes}
        fetched = client.run_in_thread(
            lambda: download.fetch_model(
                client, ("offers", self.offer.id, "model"), folder=self.folder, **told
            )
        )
        fetched.result(PATIENCE)

    def arrives(self, port: int | None = None) -> None:
        """Fetch the global model; check that the site has its tensors, and no temporary folder."""
        self.fetch(port)
        assert sorted(path.name for path in self.folder.iterdir()) == sorted(self.files)
        for path in self.folder.glob("*.safetensors"):
            assert path.read_bytes() == (self.source / path.name).read_bytes()
        assert list(self.folder.parent.iterdir()) == [self.folder]


def a_model(coordinator: Coordinator, home: Path, **options: Any) -> Model:
    """A new global model of 4 MiB. options: arguments of `Coordinator.model`."""
    number = next(ROUNDS)
    offer = coordinator.offer("north", coordinator.model(number, MIB, **options), number=number + 1)

    def work() -> Any:
        return coordinator.ask("north", "GET", "offers").json["work"].get(offer.id)

    until(work)
    return Model(coordinator, offer, work()["files"], home / "global" / str(number) / "1")


def test_a_model_arrives_with_its_texts(coordinator: Coordinator, tmp_path: Path) -> None:
    model = a_model(coordinator, tmp_path)
    model.arrives()
    assert "config.json" in model.files


@pytest.mark.parametrize(("strategy", "has_state"), [("FedAdam", False), ("SCAFFOLD", True)])
def test_the_digest_fits_with_and_without_the_state_of_the_strategy(
    coordinator: Coordinator, tmp_path: Path, strategy: str, has_state: bool
) -> None:
    model = a_model(coordinator, tmp_path, strategy=strategy, state=10)
    model.arrives()
    assert ("server.safetensors" in model.files) == has_state


def test_a_broken_download_continues_where_it_was(coordinator: Coordinator, tmp_path: Path) -> None:
    model = a_model(coordinator, tmp_path)
    port = coordinator.listening.getsockname()[1]
    with Relay(port, cuts=(3 * MIB // 2,) * 100, down=True) as relay:
        model.arrives(relay.port)
        assert 4 * MIB < relay.passed < 4.1 * MIB


def test_the_next_agent_continues_the_download_of_a_killed_agent(
    coordinator: Coordinator, tmp_path: Path
) -> None:
    model = a_model(coordinator, tmp_path)
    arriving = model.folder.with_name(".tmp-1")
    arriving.mkdir(parents=True)
    tensors = (model.source / "model.safetensors").read_bytes()
    (arriving / "model.safetensors").write_bytes(tensors[: 3 * MIB])
    with Relay(coordinator.listening.getsockname()[1], down=True) as relay:
        model.arrives(relay.port)
        assert relay.passed < 1.1 * MIB


@pytest.mark.parametrize("size", [4 * MIB, 5 * MIB])
def test_a_damaged_file_is_fetched_again(
    coordinator: Coordinator, tmp_path: Path, size: int
) -> None:
    model = a_model(coordinator, tmp_path)
    arriving = model.folder.with_name(".tmp-1")
    arriving.mkdir(parents=True)
    (arriving / "model.safetensors").write_bytes(bytes(size))
    model.arrives()


@pytest.mark.parametrize("text", [b'"kind": "p', b'"training": "', b'"data_offsets"'])
def test_a_byte_that_is_damaged_on_the_line_is_not_kept(
    coordinator: Coordinator, tmp_path: Path, text: bytes
) -> None:
    model = a_model(coordinator, tmp_path)
    with Typo(coordinator, text) as relay:
        model.arrives(relay.port)
    assert relay.changes == 1
    for name in ("schema.json", "manifest.json"):
        sent = coordinator.ask("north", "GET", "offers", model.offer.id, "model", name).json
        assert json.loads((model.folder / name).read_text()) == sent
    assert (relay.passed > 4.1 * MIB) == (text == b'"data_offsets"')


def test_a_schema_that_arrived_damaged_is_replaced_when_the_download_resumes(
    coordinator: Coordinator, tmp_path: Path
) -> None:
    model = a_model(coordinator, tmp_path)
    schema, arriving = (model.source / "schema.json").read_text(), model.folder.with_name(".tmp-1")
    arriving.mkdir(parents=True)
    (arriving / "schema.json").write_text(schema.replace('"w"', '"v"'))
    model.arrives()
    assert (model.folder / "schema.json").read_text() == schema


def test_a_download_writes_through_no_link(coordinator: Coordinator, tmp_path: Path) -> None:
    model, other = a_model(coordinator, tmp_path), tmp_path / "other"
    other.write_text("kept")
    model.folder.with_name(".tmp-1").mkdir(parents=True)
    (model.folder.with_name(".tmp-1") / "model.safetensors").symlink_to(other)
    model.arrives()
    assert other.read_bytes() == b"kept"


def test_a_model_with_another_digest_is_not_kept(coordinator: Coordinator, tmp_path: Path) -> None:
    model = a_model(coordinator, tmp_path)
    with pytest.raises(ModelDamaged, match="expected digest is sha256:000"):
        model.fetch(digest=f"sha256:{64 * '0'}")
    assert not list(model.folder.parent.iterdir())


@pytest.mark.parametrize("name", ["../model.json", ".hidden.json", "run.sh", "a\n.json", ""])
def test_a_file_with_an_odd_name_is_refused(
    coordinator: Coordinator, tmp_path: Path, name: str
) -> None:
    model = a_model(coordinator, tmp_path)
    with pytest.raises(InvalidOffer, match="not a valid model file name"):
        model.fetch(files={**model.files, name: 1})
    assert not list(tmp_path.iterdir())


@pytest.mark.usefixtures("short_pauses")
def test_ranges_shrink_until_a_virus_scanner_finishes_in_time(
    coordinator: Coordinator, tmp_path: Path
) -> None:
    def scan(request: Request) -> int | None:
        first, last = map(int, request.headers["Range"].removeprefix("bytes=").split("-"))
        return 504 if last - first > 0.6 * MIB else None

    model = a_model(coordinator, tmp_path)
    with http_proxy(coordinator.listening.getsockname()[1], scan) as proxy:
        model.arrives(proxy.port)
    assert len(proxy.refused) == 3
    assert proxy.connections <= download.MAX_CONCURRENT_FILES + len(proxy.refused)


@pytest.mark.usefixtures("short_pauses")
def test_a_blocked_download_says_why_and_ends_with_its_task(
    coordinator: Coordinator, tmp_path: Path
) -> None:
    model, folder = a_model(coordinator, tmp_path), RunDir(tmp_path)
    folder.exchange.mkdir()
    storage.prepare(folder)
    with http_proxy(coordinator.listening.getsockname()[1], lambda _: 403) as proxy:
        transfers = Transfers(GatewayClient(proxy.url, "north", coordinator.keys["north"]))
        staged, digest = storage.staging_folder(folder, model.offer), model.offer.task.model.digest
        fetching = transfers.start(
            model.offer.id,
            lambda own: download.fetch_model(
                own, ("offers", model.offer.id, "model"), model.files, staged, digest
            ),
        )
        transfers.cancel_withdrawn({model.offer.id})
        until(lambda: getattr(transfers.read_status(model.offer.id), "problem", None))
        assert transfers.read_status(model.offer.id).problem.reason == "ProxyRefuses"
        transfers.cancel_withdrawn(set())
        assert isinstance(fetching.exception(PATIENCE), RequestCancelled)
