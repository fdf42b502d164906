"""Counts leave a site only as its consent and budget allow, and are in its audit log."""

import hashlib
import json
import math
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from benchmarks.harness.coordinator import Coordinator, receipt_of, until
from fedoperator.api.consent import MetricsFilter
from fedoperator.protocol.offers import Offer
from fedoperator.sites.agent.audit_recorder import describe_result
from fedoperator.sites.agent.outgoing_files import Output
from fedoperator.sites.agent.transport import upload
from fedoperator.sites.agent.transport.client import GatewayClient
from fedtrain import contract
from fedtrain.contract import COUNTS_FILE, LabelCounts, Role
from tests.support.sites.agent import SCRIPT, Agent, agent, over
from tests.support.sites.offers import a_consent
from tests.support.sites.privacy_limits import BUDGET, offer
from tests.support.text_scores import count_pairs

pytestmark = pytest.mark.promise

__all__ = ["agent"]  # a fixture

COUNTS = contract.encode_counts({"metrics": LabelCounts.from_predictions([0, 1], [0, 0], 1000)})
FILES = {
    COUNTS_FILE: COUNTS,
    contract.TEXT_COUNTS_FILE: contract.encode_counts({"metrics": count_pairs([("a", "a b")])}),
}


def read_output(
    folder: Path,
    work: Offer,
    allowed: list[str] | None = None,
    counts: str = "",
    file: str = COUNTS_FILE,
) -> Output:
    (folder / "receipt.json").write_text(receipt_of(work, 0))
    (folder / file).write_text(counts or FILES[file])
    # The consent has no budget, so that a task's own budget has to hold the counts back.
    leaves = None if allowed is None else MetricsFilter(metrics=allowed)
    spec = a_consent(counts=True).spec.replace(leaves=leaves)
    return Output.read(folder, folder, work, allowed, counts=spec.allows_counts)


@pytest.mark.parametrize(
    ("budget", "allowed", "leaves"),
    [
        (None, None, True),
        (None, ["counts"], True),
        (None, list(contract.COUNTED_METRICS), False),
        (None, [], False),
        (BUDGET, None, False),
        (BUDGET, ["counts"], False),
    ],
)
@pytest.mark.parametrize("role", [Role.EVALUATE, Role.PERSONALIZE, Role.ALONE])
@pytest.mark.parametrize("file", FILES)
def test_they_stay_with_a_budget_and_unless_a_filter_names_them(
    tmp_path: Path, role: Role, budget: object, allowed: list[str] | None, leaves: bool, file: str
) -> None:
    work = offer(role=role, budget=budget)
    output = read_output(tmp_path, work, allowed, file=file)
    entry = describe_result(work, output)
    assert output.sizes == ({file: len(FILES[file])} if leaves else {})
    assert entry["bytes"] == len(output.receipt) + leaves * len(FILES[file])
    assert (hashlib.sha256(FILES[file].encode()).hexdigest() in json.dumps(entry)) == leaves


@pytest.mark.parametrize("allowed", [None, ["broken"], ["loss"], []])
def test_a_filter_holds_back_that_a_score_is_not_finite(tmp_path: Path, allowed) -> None:
    work = offer(role=Role.EVALUATE, budget=None)
    receipt = json.loads(receipt_of(work, 0)) | {"metrics": {"broken": math.nan, "loss": 1.0}}
    (tmp_path / "receipt.json").write_text(json.dumps(receipt))
    sent = Output.read(tmp_path, tmp_path, work, allowed, counts=False).receipt
    assert ("broken" in sent) == ("NaN" in sent) == (allowed in (None, ["broken"]))


def test_a_file_with_anything_else_does_not_leave(tmp_path: Path) -> None:
    counts = COUNTS.replace('"kind"', '"note":"Erika","kind"')
    with pytest.raises(ValueError, match=r"^the file does not hold counts$"):
        read_output(tmp_path, offer(role=Role.EVALUATE), counts=counts)


def test_the_gateway_limits_their_size() -> None:
    with pytest.raises(contract.UploadRefused) as refused:
        contract.check_upload(Role.EVALUATE, COUNTS_FILE, contract.COUNTS_SIZE_LIMIT + 1, 0)
    assert refused.value.reason == "FileTooLarge"


@pytest.mark.processes
@pytest.mark.parametrize(
    ("case", "file"),
    [*(("sent", file) for file in FILES), ("left behind", COUNTS_FILE)],
)
def test_the_operator_learns_whether_they_arrived(
    coordinator: Coordinator, north: str, tmp_path: Path, case: str, file: str
) -> None:
    work = coordinator.offer(north, coordinator.model(), role=Role.EVALUATE)
    until(lambda: work.id in coordinator.ask(north, "GET", "offers").json["work"])
    output = read_output(tmp_path, work, file=file)
    if case == "left behind":
        output = replace(output, files={}, counts=None)
    client = GatewayClient(coordinator.url, north, coordinator.keys[north])
    try:
        upload.upload_output(client, work.id, output, tmp_path / "sent.json")
    finally:
        client.stop()
    progress, arrived = (
        coordinator.progress(work),
        coordinator.root / work.task.output / file,
    )
    assert progress.state == "Succeeded"
    assert progress.result.get("counts", False) == arrived.exists() == (case == "sent")
    assert case != "sent" or arrived.read_text() == FILES[file]


@pytest.mark.processes
def test_they_leave_only_under_a_consent_whose_question_named_them(agent: Agent) -> None:
    counts = '"counts": LabelCounts.from_predictions([0, 1], [0, 0], 2), "samples": 3'
    script = SCRIPT.replace('"samples": 3', counts)
    (agent.home / "scripts/train.py").write_text(f"from fedtrain import LabelCounts\n{script}")
    gateway = agent.coordinator
    model = gateway.model()
    agent.start("--yes")
    assert over(agent, gateway.offer("north", model, role=Role.EVALUATE)).result["counts"]
    agent.stop()

    # Versions before 0.3.0 allowed just the request, and their question said nothing of counts.
    path = agent.out / "consents/digits.north.yaml"
    consent = yaml.safe_load(path.read_text())
    consent["spec"]["allow"] = consent["status"]["asked"]
    path.write_text(json.dumps(consent))
    agent.start()
    work = gateway.offer("north", model, role=Role.EVALUATE, number=2)
    assert "loss" in over(agent, work).result["metrics"]
    assert not (gateway.root / work.task.output / COUNTS_FILE).exists()
