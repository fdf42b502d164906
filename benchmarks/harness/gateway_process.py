"""Controls a gateway's process, and sends the gateway requests as a site."""

import json
import subprocess
import time
import zlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import urllib3

from fedoperator.protocol import keys
from fedoperator.protocol.chunks import CRC_HEADER, Chunk, format_crc
from fedoperator.protocol.offers import Offer
from fedtrain.contract import Receipt, Role


@dataclass(frozen=True, slots=True)
class Answer:
    """An answer of the gateway."""

    status: int
    data: bytes
    headers: Mapping[str, str]

    @property
    def json(self) -> Any:
        return json.loads(self.data)


class GatewayProcess:
    """A gateway that a subclass starts. url: the gateway's address. keys: the key of each site."""

    url: str
    keys: dict[str, str]
    pool: urllib3.PoolManager
    process: subprocess.Popen[bytes] | None

    def kill(self) -> None:
        """Kill the gateway's process with SIGKILL."""
        assert self.process is not None
        self.process.kill()
        self.process.wait()

    def stop(self) -> int:
        """Ask the gateway to end, and return its exit code."""
        assert self.process is not None
        self.process.terminate()
        return self.process.wait(timeout=15)

    @property
    def peak(self) -> int:
        """The largest amount of memory that the gateway has used so far, in bytes."""
        assert self.process is not None
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return 1024 * int(status.partition("VmHWM:")[2].split()[0])

    # Requests that a site sends to the gateway ------------------------------------------------

    def ask(self, site: str, method: str, *path: str, **options: Any) -> Answer:
        """Send the gateway one request with the site's key."""
        headers = {"Authorization": keys.authorization_header(site, self.keys[site])}
        headers |= options.pop("headers", {})
        url = "/".join([self.url, "v1", *path])
        answer = self.pool.request(method, url, headers=headers, **options)
        return Answer(answer.status, answer.data, answer.headers)

    def begin(self, offer: Offer) -> str:
        """Begin to send the output of the offered work; return the name of the output's folder."""
        answer = self.ask(offer.task.participant, "POST", "offers", offer.id, "output")
        assert answer.status == 201, answer
        return str(answer.json["folder"])

    def send(
        self, offer: Offer, place: str, file: str, data: bytes, piece: Chunk, **headers: str
    ) -> Answer:
        """Send the gateway one piece of a file. place: name of the output's folder. headers: HTTP
        headers that replace the correct headers.
        """
        said = {"Content-Range": piece.content_range, CRC_HEADER: format_crc(zlib.crc32(data))}
        return self.ask(
            *(offer.task.participant, "PUT", "offers", offer.id, f"output/{file}?folder={place}"),
            body=data,
            headers=said | headers,
        )

    def publish(self, offer: Offer, place: str, text: str) -> Answer:
        """Publish an output: send the gateway the receipt, or the manifest of an initial model."""
        name = "manifest.json" if offer.task.role is Role.INIT else "receipt.json"
        path = "offers", offer.id, f"output/{name}?folder={place}"
        return self.ask(offer.task.participant, "PUT", *path, body=text.encode())


def receipt_of(offer: Offer, size: int, **changes: Any) -> str:
    """The receipt that a participant would write for its update in the offered work. size: bytes of
    the update.
    """
    task = offer.task
    fields = {
        "training": task.uid,
        "round": task.round,
        "participant": task.participant,
        "attempt": task.attempt,
        "base": task.model.digest if task.model else None,
        "digest": f"sha256:{'0' * 64}",
        "size": size,
        "samples": 10,
        "metrics": {"loss": 0.5},
    }
    return Receipt(**{**fields, **changes}).to_json()


def until(holds: Callable[[], object], seconds: float = 20.0) -> None:
    """Wait until `holds` returns a true value."""
    limit = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < limit, "waited in vain"
        time.sleep(0.02)
