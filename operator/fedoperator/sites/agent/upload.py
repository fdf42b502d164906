"""Sends an output to the gateway: its files in pieces, then the receipt, which publishes them.

The agent repeats each piece that the gateway has not confirmed. While pieces arrive, the agent
sends larger pieces. After a failed piece, the next piece has half its size. So an output also
passes a proxy that limits requests, or a connection that breaks every minute.
"""

from collections.abc import Iterator, Sequence
from concurrent.futures import FIRST_COMPLETED, Future, wait
from dataclasses import dataclass
from pathlib import Path

from fedoperator.sites import pieces
from fedoperator.sites.agent.client import Client
from fedoperator.sites.agent.confirmed import Confirmed
from fedoperator.sites.agent.errors import GatewayRefuses, Unanswered
from fedoperator.sites.agent.output import Output
from fedoperator.sites.agent.pace import LONGEST, SMALLEST_PIECE
from fedoperator.sites.pieces import Piece

AT_ONCE = 2
"""Number of pieces that the agent sends at the same time: one travels while the gateway writes the
other to its disk."""

BLOCK = 256 * 1024
"""Maximum number of a piece's bytes that the agent holds in memory at a time."""


def sent(client: Client, id: str, output: Output, memory: Path) -> str:
    """Publish the output of the work `id` at the gateway, and return the published receipt.

    memory: file that lists the pieces that the gateway has confirmed, so that a restarted agent
    does not send them again. Raises GatewayRefuses, AgentStops, and OSError or ValueError if a file
    cannot be read any more or has changed.
    """
    upload = _Upload(client, id, output)
    was_incomplete = False
    while True:
        confirmed = Confirmed.read(memory)
        if confirmed is None:
            answer = client.repeat(lambda: client.request("POST", "offers", id, "output"))
            # An earlier request, whose answer was lost, may have published the output.
            if "receipt" in answer:
                return str(answer["receipt"])
            confirmed = Confirmed(folder=answer["folder"])
        try:
            upload.send(confirmed, memory)
            receipt = upload.publish(confirmed.folder, output.receipt_name, output.receipt)
        except GatewayRefuses as error:
            if error.status == 409 and not was_incomplete:
                was_incomplete = True  # the gateway lacks bytes that it had confirmed
            elif error.status != 404:  # status 404: the gateway's temporary folder is gone
                raise
            memory.unlink(missing_ok=True)  # the agent sends the whole output again
        else:
            memory.unlink(missing_ok=True)
            return receipt


@dataclass(frozen=True, slots=True)
class _Upload:
    """An output that the agent sends to the gateway."""

    client: Client
    id: str
    output: Output

    def send(self, confirmed: Confirmed, memory: Path) -> None:
        """Send all pieces that are not confirmed, `AT_ONCE` at a time."""
        on_way: dict[Future[None], tuple[str, Piece]] = {}
        pace, pause = self.client.pace, 1.0
        while True:
            for name, piece in self._missing(confirmed, list(on_way.values()), pace.piece):
                if len(on_way) == AT_ONCE:
                    break
                on_way[self._start(confirmed.folder, name, piece)] = name, piece
            if not on_way:
                return
            for future in wait(on_way, return_when=FIRST_COMPLETED).done:
                name, piece = on_way.pop(future)
                try:
                    future.result()
                except Unanswered:  # need not wait here: the client delays its next request
                    pace.piece_failed(piece.size, too_large=False)
                except GatewayRefuses as error:
                    too_large = error.status == 413 and piece.size > SMALLEST_PIECE
                    pace.piece_failed(piece.size, too_large=too_large)
                    if error.passes or error.reason == "DamagedPiece":
                        self.client.wait(pause)
                        pause = min(2 * pause, LONGEST)
                    elif not too_large:
                        raise
                else:
                    confirmed.add(name, piece)
                    confirmed.write(memory)
                    pace.piece_arrived(piece.size)
                    pause = 1.0

    def publish(self, place: str, name: str, text: str) -> str:
        """Send the receipt of the output, and return the published receipt. place: name of the
        gateway's temporary folder for the output."""
        path = "PUT", "offers", self.id, "output", name
        answer = self.client.repeat(
            lambda: self.client.request(*path, query={"folder": place}, body=text.encode())
        )
        return str(answer["receipt"])

    def _missing(
        self, confirmed: Confirmed, on_way: Sequence[tuple[str, Piece]], size: int
    ) -> Iterator[tuple[str, Piece]]:
        """(file name, piece) for each part of the output that the gateway has not confirmed and
        that is not being sent."""
        for name, total in self.output.sizes.items():
            others = [piece for other, piece in on_way if other == name]
            for piece in pieces.missing(total, [*confirmed.pieces.get(name, ()), *others], size):
                yield name, piece

    def _start(self, place: str, name: str, piece: Piece) -> Future[None]:
        """Begin to send a piece."""
        crc = 0
        for block in _blocks(self.output, name, piece):
            crc = pieces.crc32(block, crc)
        return self.client.start(
            *("PUT", "offers", self.id, "output", name),
            query={"folder": place},
            headers={
                "Content-Length": str(piece.size),
                "Content-Range": piece.content_range,
                pieces.CRC_HEADER: pieces.crc_text(crc),
            },
            body=_blocks(self.output, name, piece),
        )


def _blocks(output: Output, name: str, piece: Piece) -> Iterator[memoryview]:
    """The bytes of a piece in blocks, which share one buffer. Raises OSError and ValueError."""
    buffer = memoryview(bytearray(min(BLOCK, piece.size)))
    left = piece.size
    with output.open(name) as file:
        file.seek(piece.start)
        while left:
            count = file.readinto(buffer[:left])
            if not count:
                raise OSError(f"{output.folder / name} became shorter while the agent sent it")
            left -= count
            yield buffer[:count]
