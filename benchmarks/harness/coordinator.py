"""Makes the folder of a `fedtrain run --listen` with a real gateway, for tests of agents and
gateways.

`Coordinator` writes what `fedtrain run` would write, and starts the gateway's process.
`Coordinator.ask` sends the gateway one request as a site.
"""

import contextlib
import hashlib
import json
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import numpy as np
import urllib3

from benchmarks.harness.gateway_process import GatewayProcess, receipt_of, until
from fedoperator.api.consent_permissions import HubBaseModel
from fedoperator.api.trainer import TrainerFields
from fedoperator.protocol import keys
from fedoperator.protocol.announcement import Announcement, FinalModel
from fedoperator.protocol.notices import CardFacts
from fedoperator.protocol.offers import Offer, Progress
from fedoperator.runtime import run_directory
from fedoperator.runtime.gateway import notice_files
from fedtrain import contract
from fedtrain.common.atomic import replace_file
from fedtrain.contract import ModelRef, ParticipantTask, Role
from fedtrain.files import model_config
from fedtrain.files.layout import plan
from fedtrain.files.manifest import Accepted, Manifest, Rejected
from fedtrain.files.publication import Publication
from fedtrain.files.schema import Schema, TensorSpec
from fedtrain.files.tensorfile import TensorWriter

__all__ = ["Coordinator", "coordinating", "receipt_of", "until"]

UID = "1a2b3c4d-0000-4000-8000-000000000000"
ROOT = Path(__file__).parents[2]
PATHS = os.pathsep.join(str(ROOT / name) for name in ("operator", "trainer"))


@dataclass
class Coordinator(GatewayProcess):
    """The folder `out` of a run, and the run's gateway. keys: the key of each site."""

    out: Path
    training: str = "digits"
    uid: str = UID
    keys: dict[str, str] = field(default_factory=dict)
    tls: tuple[Path, Path] | None = None
    tokens: Path | None = None

    process: subprocess.Popen[bytes] | None = None

    def __post_init__(self) -> None:
        (self.out / "children").mkdir(parents=True)
        (self.out / "exchange").mkdir()
        self.listening = socket.create_server(("127.0.0.1", 0))
        self.pool = urllib3.PoolManager(retries=False, maxsize=8, timeout=60)
        self.know()

    # What `fedtrain run` writes ---------------------------------------------------------------

    def know(self, *sites: str, forget: str = "") -> None:
        """Let the gateway accept the new `sites`, and refuse the site `forget`."""
        self.keys |= {site: keys.generate_key() for site in sites}
        known = {site: key for site, key in self.keys.items() if site != forget}
        digests = {site: [keys.hash_key(key)] for site, key in known.items()}
        replace_file(self.out / "sites.json", json.dumps(digests))
        if sites and self.process is not None:
            until(lambda: self.ask(sites[-1], "GET", "offers").status == 200)

    @property
    def root(self) -> Path:
        """The training's folder on the exchange."""
        return self.out / "exchange" / contract.training_folder(self.training, self.uid)

    def model(self, number: int = 0, size: int = 1000, **options: Any) -> ModelRef:
        """Publish a global model; see `global_model`."""
        return global_model(self.root, self.uid, number, size, **options)

    def base(self, files: Mapping[str, bytes]) -> HubBaseModel:
        """Replace the run's base model by these files, as if it had fetched them from the hub."""
        return base_model(run_directory.RunDir(self.out).base(), files)

    def offer(
        self,
        site: str,
        model: ModelRef | None,
        *,
        role: Role = Role.TRAIN,
        number: int = 1,
        attempt: int = 1,
        strategy: str = "FedAvg",
        base: HubBaseModel | None = None,
        resident: bool = False,
        idle_timeout: int | None = None,
        **trainer: Any,
    ) -> Offer:
        """Offer a task to a site, whose participant has the site's name. trainer: additional fields
        of the offered trainer.
        """
        output = contract.output_folder(role, site, number, attempt)
        task = ParticipantTask(
            role=role,
            training=self.training,
            uid=self.uid,
            round=number,
            participant=site,
            attempt=attempt,
            output=output,
            model=model,
            strategy=strategy,
            base=None if base is None else base.digest,
        )
        requested = {"image": "none", "command": ["python", "train.py"], **trainer}
        offer = Offer(task=task, trainer=TrainerFields(**requested), base=base)
        offer = replace(offer, resident=resident, idle_timeout=idle_timeout)
        home = self.home(offer)
        home.mkdir()
        document = {
            "id": offer.id,
            "site": site,
            "uid": "1",
            "createdAt": "2026-12-20T14:03:11+00:00",
            "offer": offer.to_document(),
        }
        replace_file(home / "offer.json", json.dumps(document))
        return offer

    def announce(
        self,
        *sites: str,
        phase: str = "Training",
        model: ModelRef | None = None,
        number: int = 2,
        rounds: int = 2,
        card: CardFacts | None = None,
        is_shared: bool = True,
        last_folder: str | None = None,
    ) -> None:
        """Announce the training to sites whose participants have their names. `model` is the final
        model, of round `number`, and `last_folder` is as in `FinalModel`."""
        final = None
        if model is not None and is_shared:
            digest, facts = contract.split_digest(model.digest)[0], card or CardFacts()
            final = FinalModel(
                round=number, folder=model.path, digest=digest, card=facts, last_folder=last_folder
            )
        announcement = Announcement(
            uid=self.uid,
            name=self.training,
            phase=phase,
            reason={"Succeeded": "AllRoundsDone", "Failed": "QuorumMissed"}.get(phase, ""),
            round=number,
            rounds=rounds,
            participants={site: [site] for site in sites},
            model=final,
        )
        notice_files.write_announcement(run_directory.RunDir(self.out), announcement)

    def confirmation(self, site: str) -> notice_files.Confirmation:
        """What the site has confirmed, as far as the gateway has saved it."""
        found = notice_files.read_confirmations(run_directory.RunDir(self.out))
        return found.sites.get(site, notice_files.Confirmation())

    def withdraw(self, offer: Offer) -> None:
        run_directory.RunDir(self.out).remove_workload(offer.workload_name)

    def home(self, offer: Offer) -> Path:
        return self.out / "children" / offer.workload_name

    def progress(self, offer: Offer) -> Progress | None:
        """The progress of the offered work that the gateway has written, or None."""
        try:
            return Progress.from_document(json.loads((self.home(offer) / "state.json").read_text()))
        except FileNotFoundError:
            return None

    # The gateway's process --------------------------------------------------------------------

    @property
    def url(self) -> str:
        scheme = "https" if self.tls else "http"
        return f"{scheme}://127.0.0.1:{self.listening.getsockname()[1]}"

    def start(self) -> None:
        """Start the gateway. Clients may connect before the gateway answers."""
        fd = self.listening.fileno()
        command = [sys.executable, "-P", "-m", "fedoperator.sites.gateway", str(self.out)]
        tls = ["--tls-cert", str(self.tls[0]), "--tls-key", str(self.tls[1])] if self.tls else []
        if self.tokens is not None:
            command.append(f"--tokens={self.tokens}")
        with (self.out / "gateway.log").open("ab") as log:
            self.process = subprocess.Popen(
                [*command, f"--fd={fd}", *tls],
                pass_fds=[fd],
                stdout=log,
                stderr=log,
                env={**os.environ, "PYTHONPATH": PATHS},
            )


@contextlib.contextmanager
def coordinating(out: Path, **options: Any) -> Iterator[Coordinator]:
    """A coordinator whose gateway runs until the end of the block."""
    coordinator = Coordinator(out, **options)
    coordinator.start()
    try:
        yield coordinator
    finally:
        coordinator.kill()
        coordinator.listening.close()
        coordinator.pool.clear()
        print((out / "gateway.log").read_text())


def base_model(path: Path, files: Mapping[str, bytes]) -> HubBaseModel:
    """Make `path` a folder with exactly these files, and return it as the model org/tiny."""
    shutil.rmtree(path, ignore_errors=True)
    for name, content in files.items():
        (path / name).parent.mkdir(parents=True, exist_ok=True)
        (path / name).write_bytes(content)
    hashes = {name: hashlib.sha256(content).hexdigest() for name, content in files.items()}
    size = sum(map(len, files.values()))
    return HubBaseModel(
        hub="org/tiny", commit="a" * 40, digest=contract.base_digest(hashes), size=size
    )


def global_model(
    root: Path,
    uid: str,
    number: int = 0,
    size: int = 1000,
    *,
    strategy: str | None = None,
    state: int = 0,
    contributors: Sequence[str] = ("south",),
) -> ModelRef:
    """Publish a global model of `size` numbers. root: the training's folder on the exchange.
    number: the model's round. state: how many numbers the strategy's state has."""
    path = contract.global_folder(number, 1)
    with Publication(root / path, contract.MANIFEST_FILE) as new:
        digest, written = _write(new.path / contract.MODEL_FILE, "w", size)
        if state:
            of_state, _ = _write(new.path / contract.SERVER_FILE, "control/w", state)
            digest = contract.join_digest(digest, of_state)
        texts = {"config.json": '{"model_type": "digits"}\n'}
        accepted = Accepted(
            participant="south", attempt=1, weight=1.0, samples=4711, digest=digest, norm=0.5
        )
        rejected = Rejected(participant="west", attempt=1, reason="NotFinite")
        manifest = Manifest(
            training=uid,
            round=number,
            n=1,
            base=None,
            digest=digest,
            size=written,
            strategy={"name": strategy} if strategy else None,
            accepted=(accepted,) if strategy else (),
            rejected=(rejected,) if strategy else (),
            counters={"samples": 4711} if strategy else {},
            last_accepted=dict.fromkeys(contributors, (number, 1)) if strategy else {},
            files=model_config.compute_digests(texts),
        )
        spec = TensorSpec(name="w", dtype="F32", shape=(size,))
        new.commit(
            manifest.to_json(), {contract.SCHEMA_FILE: Schema.from_specs([spec]).to_json(), **texts}
        )
    return ModelRef(path=path, digest=digest)


def _write(path: Path, name: str, size: int) -> tuple[str, int]:
    values = np.random.default_rng(size).standard_normal(size, dtype=np.float32)
    with TensorWriter(path, plan([(name, "F32", (size,))])) as file:
        file.write(name, 0, values)
        return file.digest(), file.size
