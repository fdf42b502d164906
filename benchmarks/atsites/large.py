"""Measures the transfer of a large model through nginx to a site, and of an update back.

In each direction, the benchmark breaks all connections once, when 90 % of the file have arrived.
"""

from collections.abc import Callable, Sequence
from pathlib import Path
from urllib.parse import urlsplit

from benchmarks.atsites import curl, memory
from benchmarks.atsites.line import Line, Logged, logged
from benchmarks.atsites.site import site
from benchmarks.federations import watching
from benchmarks.harness.coordinator import coordinating, until
from benchmarks.harness.nginx import nginx
from benchmarks.operated.process import processor
from benchmarks.page import Row
from fedoperator.protocol.chunks import MAX_CHUNK_BYTES
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.transport.chunk_sizing import MAX_CONCURRENT_CHUNKS
from fedoperator.sites.records import storage
from fedtrain.contract import MODEL_FILE, RECEIPT_FILE, UPDATE_FILE

MIB, GB = 2**20, 1e9
LIMIT = MIB
"""The size of the largest request body that nginx accepts by default, in bytes."""

BY_CURL = 256 * MIB
"""curl sends at most this many bytes of the update."""

PATIENCE = 1800.0
"""The time limit for each transfer of a model or an update, in seconds."""


def measure(folder: Path, nbytes: int) -> list[Row]:
    """Move a model of `nbytes` bytes to a site, and an update of the same size back."""
    with (
        coordinating(folder / "run") as coordinator,
        nginx(folder / "nginx", coordinator.url) as (url, certificate),
        Line(urlsplit(url).port or 0) as line,
        site(
            *(coordinator, "large", folder / "site", f"https://127.0.0.1:{line.port}"),
            f"--ca={certificate}",
            numbers=nbytes // 4,
        ) as agent,
    ):
        assert coordinator.process is not None
        processes = agent.pid, coordinator.process.pid
        offer = coordinator.offer("large", coordinator.model(size=nbytes // 4))
        assert offer.task.model is not None
        model, output = agent.exchange / offer.task.model.path, agent.exchange / offer.task.output
        downloads = storage.staging_folder(RunDir(agent.home / "out"), offer).parent
        down = _used(processes, lambda: _arrive(model, downloads, MODEL_FILE, nbytes, line))
        watching.until((output / RECEIPT_FILE).exists, PATIENCE, "the script")
        before, arrived = line.passed, coordinator.root / offer.task.output
        up = _used(processes, lambda: _arrive(arrived, arrived.parent, UPDATE_FILE, nbytes, line))
        on_line = line.passed - before
        requests = list(logged(folder / "nginx/access.log"))

        coordinator.know(curl.SITE)
        own = coordinator.offer(curl.SITE, offer.task.model)
        until(lambda: own.id in coordinator.ask(curl.SITE, "GET", "offers").json["work"])
        other = curl.Curl(coordinator, own, agent.url, certificate, folder / "curl")
        fetched = other.fetch() / nbytes
        part = min(nbytes, BY_CURL)
        sent = other.send(output / UPDATE_FILE, part, LIMIT) / part
        return [
            *_repeated(requests, (arrived / UPDATE_FILE).stat().st_size, on_line),
            *_memories(*(memory.peak(pid) for pid in processes)),
            _speeds("download", nbytes, *down, fetched),
            _speeds("upload", nbytes, *up, sent),
        ]


def _used(pids: Sequence[int], act: Callable[[], None]) -> list[float]:
    """The processor seconds that each process uses while the function `act` runs."""
    before = [processor(pid) for pid in pids]
    act()
    return [processor(pid) - first for pid, first in zip(pids, before, strict=True)]


def _arrive(place: Path, staging: Path, file: str, nbytes: int, line: Line) -> None:
    """Wait for the transfer of the folder `place`, and break all connections once during the
    transfer. file: name of the folder's large file, of `nbytes` bytes. During the transfer, the
    file is in a temporary folder in `staging`."""

    def is_nearly_there() -> bool:
        if place.exists():
            raise RuntimeError(f"{file} arrived before the connections broke; use a larger model")
        return any(path.stat().st_size > 0.9 * nbytes for path in staging.glob(f".*/{file}"))

    watching.until(is_nearly_there, PATIENCE, f"the way of {file}")
    line.cut()
    watching.until(place.exists, PATIENCE, f"the rest of {file}")


def _repeated(requests: Sequence[Logged], size: int, on_line: int) -> list[Row]:
    """How many bytes of the model and of the update were sent more than once. size: the size of the
    model in bytes, which is also the size of the update. on_line: all bytes that the agent sent to
    nginx during the upload."""
    answered = sum(one.answered for one in requests if one.path.endswith(f"/model/{MODEL_FILE}"))
    pieces = [one for one in requests if one.path.endswith(f"/output/{UPDATE_FILE}")]
    passed = sum(one.sent for one in pieces if one.status != 413)
    return [
        (
            "download: bytes sent again after the connections broke",
            f"{MAX_CHUNK_BYTES / MIB:.0f} MiB",
            f"{(answered - size) / MIB:.1f} MiB",
        ),
        (
            "upload: bytes sent again after the connections broke",
            f"{MAX_CONCURRENT_CHUNKS} pieces of {LIMIT / MIB:.0f} MiB",
            f"{(passed - size) / MIB:.1f} MiB",
        ),
        (
            "upload: all bytes from the agent to nginx, with TLS and refused pieces",
            "",
            f"{on_line / size:.3f} of the update's size",
        ),
    ]


def _memories(agent: int, gateway: int) -> list[Row]:
    """The peak resident memory of the agent and the gateway."""
    return [
        ("peak memory of the agent", "150 MiB", f"{agent / MIB:.0f} MiB"),
        ("peak memory of the gateway", "150 MiB", f"{gateway / MIB:.0f} MiB"),
    ]


def _speeds(way: str, nbytes: int, agent: float, gateway: float, curl: float) -> Row:
    """The bytes that the agent, curl and the gateway each move in a processor second. curl: curl's
    processor seconds for each byte."""
    speeds = {"agent": nbytes / agent, "curl": 1 / curl, "gateway": nbytes / gateway}
    said = ", ".join(f"{program} {speed / GB:.2f} GB" for program, speed in speeds.items())
    return (f"{way}: moved in one processor second", "", said)
