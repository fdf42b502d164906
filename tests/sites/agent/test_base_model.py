"""A site gets a base model from a real gateway once, checks it, and keeps it by digest."""

import io
import json
import os
import time
import uuid
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path

import pytest

from benchmarks.harness.coordinator import Coordinator, base_model, until
from benchmarks.harness.relay import Relay
from fedoperator.cli import main
from fedoperator.protocol.listing import Listing, OfferedTask
from fedoperator.protocol.offers import InvalidOffer, Offer
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.agent.models import base_models
from fedoperator.sites.agent.transport.client import GatewayClient
from fedoperator.sites.records import base_cache
from fedtrain.contract import Role
from tests.support.sites.agent import SCRIPT, Agent, agent, over, reason
from tests.support.sites.base_model_files import FILES, MIB, read_files
from tests.support.sites.blocker_lines import why_not_ready
from tests.support.sites.offers import NOW, an_offer
from tests.support.sites.typo import Typo

__all__ = ["agent"]

pytestmark = pytest.mark.processes
SAYS = """
import fedtrain
names = sorted(path.name for path in fedtrain.base_model().iterdir() if path.name[0] != ".")
print(os.environ["FEDTRAIN_BASE_NAME"], os.environ["FEDTRAIN_BASE_REVISION"], *names)
"""


def offer_base(coordinator: Coordinator, site: str, files: Mapping[str, bytes]) -> OfferedTask:
    """Offer the site work with this base model, and return the work as its agent reads it."""
    offer = coordinator.offer(site, None, role=Role.INIT, number=0, base=coordinator.base(files))

    def listed() -> dict[str, OfferedTask]:
        return Listing.from_document(coordinator.ask(site, "GET", "offers").json).tasks

    until(lambda: offer.id in listed())
    return listed()[offer.id]


def fetch(coordinator: Coordinator, work: OfferedTask, out: Path, url: str = "") -> Path:
    """Download the work's base model as its agent does, and return where it is kept."""
    offer = work.offer
    assert offer is not None
    assert offer.base is not None
    site = offer.task.participant
    client = GatewayClient(url or coordinator.url, site, coordinator.keys[site])
    client.run_in_thread(
        lambda: base_models.fetch(client, offer, work.base_files, RunDir(out))
    ).result(60)
    return out / base_cache.subpath(offer.base.digest)


def arriving(work: OfferedTask, out: Path) -> Path:
    """Make the folder of an unfinished download."""
    assert work.offer is not None
    assert work.offer.base is not None
    path = out / "base" / f".tmp-{work.offer.base.digest.removeprefix('sha256:')}"
    path.mkdir(parents=True)
    return path


def counting(coordinator: Coordinator, *cuts: int) -> Relay:
    """A relay that counts the bytes which the gateway sends."""
    return Relay(coordinator.listening.getsockname()[1], cuts, down=True)


def test_only_a_site_with_the_offer_gets_the_model_and_nothing_beside_it(
    coordinator: Coordinator, north: str, south: str
) -> None:
    work = offer_base(coordinator, north, {**FILES, "modeling.py": b"1/0"})
    assert work.offer is not None
    assert work.base_files == {name: len(content) for name, content in FILES.items()}
    plain = coordinator.offer(south, None, role=Role.INIT, number=0)
    until(lambda: coordinator.ask(south, "GET", "offers").json["work"])

    def get(site: str, offer: Offer, file: str) -> int:
        return coordinator.ask(site, "GET", "offers", offer.id, "base", file).status

    assert get(north, work.offer, "config.json") == 200
    assert get(south, work.offer, "config.json") == 410
    assert get(south, plain, "config.json") == 404
    assert get(north, work.offer, "modeling.py") == 404
    assert get(north, work.offer, "..%2F..%2Fsites.json") == 404


def test_a_download_continues_after_a_restart_and_a_broken_connection(
    coordinator: Coordinator, north: str, tmp_path: Path
) -> None:
    work = offer_base(coordinator, north, FILES)
    left = arriving(work, tmp_path)
    (left / "model.safetensors").write_bytes(FILES["model.safetensors"][: MIB // 4])
    (left / "vocab.txt").write_text("of an earlier list of files")
    with counting(coordinator, MIB // 2) as relay:
        kept = fetch(coordinator, work, tmp_path, f"http://127.0.0.1:{relay.port}")
    assert read_files(kept) == FILES
    assert relay.connections > 1
    assert relay.passed < 0.85 * MIB
    assert list(kept.parent.iterdir()) == [kept]


def test_a_byte_that_is_damaged_on_the_line_is_not_kept(
    coordinator: Coordinator, north: str, tmp_path: Path
) -> None:
    files = {**FILES, "vocab.txt": b"a vocabulary"}
    work = offer_base(coordinator, north, files)
    with Typo(coordinator, files["vocab.txt"]) as relay:
        kept = fetch(coordinator, work, tmp_path, f"http://127.0.0.1:{relay.port}")
    assert (relay.changes, read_files(kept)) == (1, files)


def test_files_with_another_digest_are_not_kept(
    coordinator: Coordinator, north: str, tmp_path: Path
) -> None:
    work = offer_base(coordinator, north, FILES)
    coordinator.base({**FILES, "model.safetensors": bytes(MIB)})
    with pytest.raises(base_models.BaseModelDamaged):
        fetch(coordinator, work, tmp_path)
    assert list((tmp_path / "base").iterdir()) == []


@pytest.mark.parametrize("shard", ["vocab.txt", "../model.safetensors", "model-1-of-1.safetensors"])
def test_an_index_may_lead_only_to_the_models_safetensors(
    coordinator: Coordinator, north: str, tmp_path: Path, shard: str
) -> None:
    index = json.dumps({"weight_map": {"w": shard}}).encode()
    files = {"model.safetensors.index.json": index, "model-1-of-1.safetensors": b"w"}
    work = offer_base(coordinator, north, {**files, "vocab.txt": b"not a vocabulary"})
    if shard in files:
        assert fetch(coordinator, work, tmp_path).is_dir()
        return
    with pytest.raises(InvalidOffer, match="not a shard"):
        fetch(coordinator, work, tmp_path)
    assert list(base_cache.list_cached(RunDir(tmp_path))) == []


def test_an_unfinished_download_is_deleted_after_a_day_without_its_offer(
    coordinator: Coordinator, north: str, tmp_path: Path
) -> None:
    work = offer_base(coordinator, north, FILES)
    assert work.offer is not None
    left = arriving(work, tmp_path)
    base_models.remove_abandoned(RunDir(tmp_path), [])
    os.utime(left, (0, time.time() - 25 * 3600))
    base_models.remove_abandoned(RunDir(tmp_path), [work.offer])
    assert left.exists()
    base_models.remove_abandoned(RunDir(tmp_path), [])
    assert not left.exists()


def test_the_owner_lists_and_removes_kept_models(
    coordinator: Coordinator, north: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    command = ["site", "models", f"--out={tmp_path}"]
    assert main.main(command) == 1, "no agent has used this folder"
    (tmp_path / "sent").mkdir()
    kept = fetch(coordinator, offer_base(coordinator, north, FILES), tmp_path)
    assert main.main(command) == 0
    row = capsys.readouterr().out.splitlines()[-1].split()
    assert row == [kept.name[:12], "org/tiny", "a" * 40, "1", "MiB"]
    assert main.main([*command, "--remove=.."]) == 1
    assert main.main([*command, f"--remove={row[0]}"]) == 0
    assert not kept.exists()


def test_work_waits_until_the_consent_names_a_copy_of_a_model_that_is_not_sent(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    offer = replace(an_offer(), needs_copy=True)
    consents = FileConsentStore(tmp_path / "consents", allow_all=True)
    (lack,) = why_not_ready(consents.check(offer, NOW))
    assert "--base" in lack
    monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
    assert (
        main.main(["consent", "digits.hospital-a", f"--out={tmp_path}", f"--base={tmp_path}"]) == 0
    )
    assert not why_not_ready(consents.check(offer, NOW))


@pytest.fixture
def relay(agent: Agent) -> Iterator[Relay]:
    """Counts the bytes that the gateway sends to an agent whose script uses the base model."""
    (agent.home / "scripts" / "train.py").write_text(SCRIPT.replace("\nmodel =", f"{SAYS}model ="))
    with counting(agent.coordinator) as started:
        agent.url = f"http://127.0.0.1:{started.port}"
        yield started


def read_log(agent: Agent, offer: Offer) -> str:
    return (agent.out / "logs" / f"{offer.id}.log").read_text()


@pytest.mark.release
@pytest.mark.thorough
def test_a_damaged_copy_costs_one_download_and_no_attempt(agent: Agent, relay: Relay) -> None:
    coordinator = agent.coordinator
    base, model = coordinator.base(FILES), coordinator.model()
    weights = agent.out / base_cache.subpath(base.digest) / "model.safetensors"

    def train(number: int) -> int:
        """Let the site train, and return how often it has downloaded the base model so far."""
        offer = coordinator.offer("north", model, number=number, base=base)
        assert over(agent, offer).state == "Succeeded", agent.said
        assert f"org/tiny {base.commit} 1_Pooling config.json" in read_log(agent, offer)
        coordinator.withdraw(offer)
        return relay.passed // MIB

    agent.start("--yes")
    assert [train(1), train(2)] == [1, 1]
    assert "is verifying the cached" not in agent.said, "rounds must not hash the model again"
    weights.write_bytes(b"cut")
    assert train(3) == 2
    # Damage that leaves size and time as they were is found when the next training starts.
    before = weights.stat()
    weights.write_bytes(bytes(MIB))
    os.utime(weights, ns=(before.st_atime_ns, before.st_mtime_ns))
    coordinator.uid = str(uuid.uuid4())
    model = coordinator.model()
    assert train(4) == 3
    assert read_files(weights.parent) == FILES


@pytest.mark.promise
@pytest.mark.thorough
def test_nothing_is_downloaded_before_the_consent_or_with_an_own_copy(
    agent: Agent, relay: Relay, monkeypatch: pytest.MonkeyPatch
) -> None:
    coordinator, copy = agent.coordinator, agent.home / "copy"
    base, model = coordinator.base(FILES), coordinator.model()
    base_model(copy, {**FILES, "README.md": b"#", "pytorch_model.bin": b""})
    offer = coordinator.offer("north", model, base=base)
    agent.start()
    until(lambda: reason(agent, offer) == "ConsentMissing", 60)
    monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
    assert main.main(["consent", "digits.north", f"--out={agent.out}", f"--base={copy}"]) == 0
    assert over(agent, offer).state == "Succeeded", agent.said
    assert "config.json merges.txt model.safetensors\n" in read_log(agent, offer)
    (copy / "model.safetensors").write_bytes(b"another model")
    later = coordinator.offer("north", model, number=2, base=base)
    assert over(agent, later).reason == "BaseModelMismatch"
    assert relay.passed < MIB // 4
    assert not (agent.out / "base").exists()
