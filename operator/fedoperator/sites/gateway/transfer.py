"""Sends the files of global and base models to sites, and receives the outputs of sites."""

import asyncio
import contextlib
import logging
import re
from collections.abc import AsyncIterator
from pathlib import Path

from aiohttp import web

from fedoperator.objects.remote import Progress
from fedoperator.rounds import results
from fedoperator.sites.gateway import allowed, receiving
from fedoperator.sites.gateway.basemodels import BaseModels
from fedoperator.sites.gateway.models import SentModel, model_of
from fedoperator.sites.gateway.outputs import Output
from fedoperator.sites.gateway.refusals import RequestRefused, folder_unknown, not_wanted
from fedoperator.sites.gateway.works import SiteWork, Works, found, report
from fedoperator.sites.pieces import CRC_HEADER, PIECE_BYTES, Piece, crc_text
from fedtrain import contract
from fedtrain.contract import MANIFEST_FILE

FULL, FAILED = "ExchangeFull", "ExchangeFailed"
"""The reasons with which work waits because its output cannot be written to the exchange's
volume."""

_log = logging.getLogger(__name__)


class Transfer:
    """Answers the requests of sites that fetch or send files. exchange: the folder with the models
    and updates of all trainings."""

    def __init__(self, works: Works, exchange: Path, bases: BaseModels) -> None:
        self._works = works
        self._exchange = exchange
        self._bases = bases

    async def model(self, request: web.Request, site: str) -> web.StreamResponse:
        """Send a file of the global model that the work needs, or only the bytes that the header
        `Range` names."""
        work = found(self._works, site, request.match_info["id"])
        model, file = await self._model(work), request.match_info["file"]
        if file not in model.sizes:
            raise RequestRefused(404, "FileUnknown", f"{file[:200]!r} is no file of this model")
        if file == MANIFEST_FILE:
            return web.Response(body=model.manifest, content_type="application/json")
        if not await asyncio.to_thread((model.folder / file).is_file):
            raise not_wanted(work.offer.id)  # the aggregator deletes the models of old rounds
        return web.FileResponse(model.folder / file)

    async def send_base(self, request: web.Request, site: str) -> web.StreamResponse:
        """Send a file of the base model that the work's offer names, or the bytes in `Range`."""
        work, file = found(self._works, site, request.match_info["id"]), request.match_info["file"]
        files = await asyncio.to_thread(self._bases.find_files, work.offer)
        if file not in files:
            raise RequestRefused(404, "FileUnknown", f"the base model has no file {file[:200]!r}")
        return web.FileResponse(files[file])

    async def begin(self, request: web.Request, site: str) -> web.StreamResponse:
        """Make a temporary folder for the site's output. If the output is published already, answer
        with its receipt."""
        work, output = self._output(request, site)
        async with self._stored(work):
            receipt = await asyncio.to_thread(output.published)
            if receipt is not None:
                return await self._succeeded(work, receipt)
            folder = await asyncio.to_thread(output.begin)
        return web.json_response({"folder": folder}, status=201)

    async def receive(self, request: web.Request, site: str) -> web.StreamResponse:
        """Store a piece of the output, or publish the output when its receipt arrives."""
        work, output = self._output(request, site)
        folder, file = request.query.get("folder", ""), request.match_info["file"]
        if file == work.offer.receipt_name:
            text = await receiving.text(request)
            async with self._stored(work):
                receipt = await asyncio.to_thread(output.publish, folder, text)
                return await self._succeeded(work, receipt)
        piece, crc = _headers(request)
        model = await self._model(work)
        allowed.check_file(work.offer.task.role, file, piece.total, model.tensors)
        async with self._stored(work):
            with await asyncio.to_thread(output.opened, folder, file) as opened:
                if crc_text(await receiving.piece(request, opened, piece)) != crc:
                    raise receiving.damaged(f"the CRC-32 of the piece is not {crc}")
        return web.Response(status=204)

    async def _model(self, work: SiteWork) -> SentModel:
        try:
            return await asyncio.to_thread(model_of, work.offer.task, self._exchange)
        except FileNotFoundError as error:  # the aggregator deletes models of old rounds
            raise not_wanted(work.offer.id) from error

    def _output(self, request: web.Request, site: str) -> tuple[SiteWork, Output]:
        work = found(self._works, site, request.match_info["id"])
        if work.progress.state == "Failed":
            raise not_wanted(work.offer.id)
        task = work.offer.task
        root = self._exchange / contract.training_folder(task.training, task.uid)
        return work, Output(root, work.offer)

    async def _succeeded(self, work: SiteWork, receipt: str) -> web.Response:
        """Store the results from a published output's receipt as the work's progress, and answer
        the site with the receipt."""
        role = work.offer.task.role
        result = results.kept(role, contract.result_of(role, receipt))
        await report(self._works, work, Progress(state="Succeeded", result=result))
        return web.json_response({"receipt": receipt})

    @contextlib.asynccontextmanager
    async def _stored(self, work: SiteWork) -> AsyncIterator[None]:
        """While the exchange's volume refuses an output, the work waits with the reason
        ExchangeFull or ExchangeFailed.

        Raises RequestRefused, also if the work was withdrawn in the meantime.
        """
        try:
            yield
        except ConnectionError:  # the connection to the site broke, not the exchange
            raise
        except FileNotFoundError as error:
            raise folder_unknown() from error
        except OSError as error:
            _log.exception("%s: the exchange refuses the output", work.offer.id)
            reason = FULL if contract.is_disk_full(error) else FAILED
            sentence = f"the coordinator's exchange cannot be written: {error.strerror}"
            present = found(self._works, work.site, work.offer.id)
            await report(self._works, work, present.progress.held_up(reason, sentence))
            raise RequestRefused(507 if reason == FULL else 503, reason, sentence) from error
        present = found(self._works, work.site, work.offer.id)
        if present.progress.reason in (FULL, FAILED):
            await report(self._works, present, present.progress.resumed())


def _headers(request: web.Request) -> tuple[Piece, str]:
    """The piece that a request carries, and its CRC-32. Raises RequestRefused."""
    try:
        piece = Piece.from_content_range(request.headers.get("Content-Range", ""))
    except ValueError as error:
        raise RequestRefused(400, "PieceInvalid", str(error)) from error
    crc = request.headers.get(CRC_HEADER, "")
    if not re.fullmatch("[0-9a-f]{8}", crc):
        raise RequestRefused(400, "PieceInvalid", f"{CRC_HEADER} has no 8 hexadecimal digits")
    if piece.size > PIECE_BYTES:
        raise RequestRefused(413, "PieceTooLarge", f"a piece has at most {PIECE_BYTES} bytes")
    return piece, crc
