"""Sends an output to the gateway: its files in pieces, then the receipt, which publishes them.

The agent repeats each piece that the gateway has not confirmed. While pieces arrive, the agent
sends larger pieces. After a failed piece, the next piece has half its size. So an output also
passes a proxy that limits requests, or a connection that breaks every minute.
"""

from collections.abc import Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from dataclasses import dataclass
from pathlib import Path

from fedoperator.sites import chunks
from fedoperator.sites.agent.output import Output
from fedoperator.sites.agent.transport.client import GatewayClient
from fedoperator.sites.agent.transport.errors import GatewayRejected, GatewayUnavailable
from fedoperator.sites.agent.transport.pacing import MAX_DELAY, MIN_CHUNK_BYTES
from fedoperator.sites.agent.transport.upload_state import UploadState
from fedoperator.sites.chunks import Chunk

MAX_CONCURRENT_CHUNKS = 2
"""Number of pieces that the agent sends at the same time: one travels while the gateway writes the
other to its disk."""

BLOCK_SIZE = 256 * 1024
"""Maximum number of a piece's bytes that the agent holds in memory at a time."""


def upload_output(client: GatewayClient, offer_id: str, output: Output, state_file: Path) -> str:
    """Publish the output of the work `offer_id` at the gateway, and return the published receipt.

    memory: file that lists the pieces that the gateway has confirmed, so that a restarted agent
    does not send them again. Raises GatewayRefuses, AgentStops, and OSError or ValueError if a file
    cannot be read any more or has changed.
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
        """Send all pieces that are not confirmed, `MAX_CONCURRENT_CHUNKS` at a time."""
        in_flight: dict[Future[None], tuple[str, Chunk]] = {}
        pacer, pause = self.client.pacer, 1.0
        while True:
            for name, chunk in self._missing_chunks(
                state, list(in_flight.values()), pacer.chunk_size
            ):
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
                        self.client.sleep(pause)
                        pause = min(2 * pause, MAX_DELAY)
                    elif not too_large:
                        raise
                else:
                    state.add(name, chunk)
                    state.write(state_file)
                    pacer.grow_chunk(chunk.size)
                    pause = 1.0

    def publish(self, folder: str, name: str, text: str) -> str:
        """Send the receipt of the output, and return the published receipt. place: name of the
        gateway's temporary folder for the output."""
        path = "PUT", "offers", self.offer_id, "output", name
        response = self.client.retry(
            lambda: self.client.request(*path, query={"folder": folder}, body=text.encode())
        )
        return str(response["receipt"])

    def _missing_chunks(
        self, state: UploadState, in_flight: Sequence[tuple[str, Chunk]], size: int
    ) -> Iterator[tuple[str, Chunk]]:
        """(file name, piece) for each part of the output that the gateway has not confirmed and
        that is not being sent."""
        for name, total in self.output.sizes.items():
            others = [chunk for other, chunk in in_flight if other == name]
            for chunk in chunks.missing_chunks(total, [*state.chunks.get(name, ()), *others], size):
                yield name, chunk

    def _start_chunk(self, folder: str, name: str, chunk: Chunk) -> Future[None]:
        """Begin to send a piece."""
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
    """The bytes of a piece in blocks, which share one buffer. Raises OSError and ValueError."""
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
