"""Uploads an output: its files in chunks, and then the receipt, which publishes them.

Unconfirmed chunks are sent again. Chunks grow while they arrive and shrink after a failure, so an
upload also gets through a proxy that limits request sizes or a connection that breaks every minute.
"""

from collections.abc import Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from dataclasses import dataclass
from pathlib import Path

from fedoperator.common import backoff
from fedoperator.sites import chunks
from fedoperator.sites.agent.outgoing_files import Output
from fedoperator.sites.agent.transport.client import GatewayClient
from fedoperator.sites.agent.transport.errors import GatewayRejected, GatewayUnavailable
from fedoperator.sites.agent.transport.retry_pacing import MAX_DELAY, MIN_CHUNK_BYTES
from fedoperator.sites.agent.transport.upload_state import UploadState
from fedoperator.sites.chunks import Chunk

MAX_CONCURRENT_CHUNKS = 2
"""One chunk is in transit while the gateway writes the other to disk."""

BLOCK_SIZE = 256 * 1024
"""Maximum number of a chunk's bytes that the agent holds in memory at a time."""


def upload_output(client: GatewayClient, offer_id: str, output: Output, state_file: Path) -> str:
    """Upload a task's output, resuming from `state_file`, and return the published receipt.

    Raises GatewayRejected, RequestCancelled, and OSError or ValueError if a file has become
    unreadable or has changed.
    """
    upload = _Upload(client, offer_id, output)
    was_incomplete = False
    while True:
        state = UploadState.read(state_file)
        if state is None:
            response = client.retry(lambda: client.request("POST", "offers", offer_id, "output"))
            # An earlier request, whose answer was lost, may have published the output.
            if "receipt" in response:
                return str(response["receipt"])
            state = UploadState(folder=response["folder"])
        try:
            upload.send_chunks(state, state_file)
            receipt = upload.publish(state.folder, output.receipt_name, output.receipt)
        except GatewayRejected as error:
            if error.status == 409 and not was_incomplete:
                was_incomplete = True  # the gateway lacks bytes that it had confirmed
            elif error.status != 404:  # status 404: the gateway's temporary folder is gone
                raise
            state_file.unlink(missing_ok=True)  # the agent sends the whole output again
        else:
            state_file.unlink(missing_ok=True)
            return receipt


@dataclass(frozen=True, slots=True)
class _Upload:
    """An output that the agent sends to the gateway."""

    client: GatewayClient
    offer_id: str
    output: Output

    def send_chunks(self, state: UploadState, state_file: Path) -> None:
        """Send all chunks that are not confirmed, `MAX_CONCURRENT_CHUNKS` at a time."""
        in_flight: dict[Future[None], tuple[str, Chunk]] = {}
        pacer, failures = self.client.pacer, 0
        while True:
            sending = list(in_flight.values())
            for name, chunk in self._missing_chunks(state, sending, pacer.chunk_size):
                if len(in_flight) == MAX_CONCURRENT_CHUNKS:
                    break
                in_flight[self._start_chunk(state.folder, name, chunk)] = name, chunk
            if not in_flight:
                return
            for future in wait(in_flight, return_when=FIRST_COMPLETED).done:
                name, chunk = in_flight.pop(future)
                try:
                    future.result()
                except GatewayUnavailable:  # need not wait here: the client delays its next request
                    pacer.shrink_chunk(chunk.size, too_large=False)
                except GatewayRejected as error:
                    too_large = error.status == 413 and chunk.size > MIN_CHUNK_BYTES
                    pacer.shrink_chunk(chunk.size, too_large=too_large)
                    if error.retryable or error.reason == "DamagedPiece":
                        failures += 1
                        self.client.sleep(backoff.delay(failures, 1.0, MAX_DELAY))
                    elif not too_large:
                        raise
                else:
                    state.add(name, chunk)
                    state.write(state_file)
                    pacer.grow_chunk(chunk.size)
                    failures = 0

    def publish(self, folder: str, name: str, text: str) -> str:
        """Send the receipt to the gateway's staging `folder`, and return the published one."""
        path = "PUT", "offers", self.offer_id, "output", name
        response = self.client.retry(
            lambda: self.client.request(*path, query={"folder": folder}, body=text.encode())
        )
        return str(response["receipt"])

    def _missing_chunks(
        self, state: UploadState, in_flight: Sequence[tuple[str, Chunk]], size: int
    ) -> Iterator[tuple[str, Chunk]]:
        """Yield each chunk that is neither confirmed nor in flight, with its file's name."""
        for name, total in self.output.sizes.items():
            others = [chunk for other, chunk in in_flight if other == name]
            for chunk in chunks.missing_chunks(total, [*state.chunks.get(name, ()), *others], size):
                yield name, chunk

    def _start_chunk(self, folder: str, name: str, chunk: Chunk) -> Future[None]:
        crc = 0
        for block in _read_blocks(self.output, name, chunk):
            crc = chunks.crc32(block, crc)
        return self.client.start_request(
            *("PUT", "offers", self.offer_id, "output", name),
            query={"folder": folder},
            headers={
                "Content-Length": str(chunk.size),
                "Content-Range": chunk.content_range,
                chunks.CRC_HEADER: chunks.format_crc(crc),
            },
            body=_read_blocks(self.output, name, chunk),
        )


def _read_blocks(output: Output, name: str, chunk: Chunk) -> Iterator[memoryview]:
    """The bytes of a chunk in blocks, which share one buffer. Raises OSError and ValueError."""
    buffer = memoryview(bytearray(min(BLOCK_SIZE, chunk.size)))
    left = chunk.size
    with output.open(name) as file:
        file.seek(chunk.start)
        while left:
            count = file.readinto(buffer[:left])
            if not count:
                raise OSError(f"{output.folder / name} became shorter while the agent sent it")
            left -= count
            yield buffer[:count]
