"""Sends the files of global and base models to sites, and receives the outputs of sites."""

import asyncio
import contextlib
import logging
import re
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

from aiohttp import web

from fedoperator.protocol.chunks import CRC_HEADER, MAX_CHUNK_BYTES, Chunk, format_crc
from fedoperator.protocol.offers import Progress
from fedoperator.rounds.attempts import result_parsing
from fedoperator.sites.gateway import request_body
from fedoperator.sites.gateway.base_models import BaseModels
from fedoperator.sites.gateway.errors import RequestError, unknown_folder_error, withdrawn_error
from fedoperator.sites.gateway.model_files import ModelFiles, find_model, may_reappear
from fedoperator.sites.gateway.notice_board import NoticeBoard
from fedoperator.sites.gateway.output_staging import StagedOutput
from fedoperator.sites.gateway.task_store import SiteTask, TaskStore, get_task, update_progress
from fedtrain import contract
from fedtrain.contract import MANIFEST_FILE

EXCHANGE_FULL, EXCHANGE_FAILED = "ExchangeFull", "ExchangeFailed"
"""The reasons for which a task is on hold while its output cannot be written."""

_log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class TransferHandlers:
    """Handles downloads from, and uploads to, the exchange volume."""

    store: TaskStore
    exchange: Path
    base_models: BaseModels
    notices: NoticeBoard

    async def send_model_file(self, request: web.Request, site: str) -> web.StreamResponse:
        """Send a file of the task's global model, or the bytes in `Range`."""
        task = self._find_reader(site, request.match_info["id"])
        model, file = await self._find_model(task), request.match_info["file"]
        if file not in model.sizes:
            raise RequestError(404, "FileUnknown", f"{file[:200]!r} is not part of this model")
        if file != MANIFEST_FILE and not await asyncio.to_thread((model.folder / file).is_file):
            raise withdrawn_error(task.offer.id)  # the aggregator deletes the models of old rounds
        return model.send(file)

    async def send_base_file(self, request: web.Request, site: str) -> web.StreamResponse:
        """Send a file of the base model that a task or a request names, or the bytes in `Range`."""
        name, file = request.match_info["id"], request.match_info["file"]
        offer = self.notices.find_request(site, name) or self._find_reader(site, name).offer
        files = await asyncio.to_thread(self.base_models.find_files, offer)
        if file not in files:
            raise RequestError(404, "FileUnknown", f"the base model has no file {file[:200]!r}")
        return web.FileResponse(files[file])

    async def start_upload(self, request: web.Request, site: str) -> web.StreamResponse:
        """Create a staging folder, or return the receipt if the output is already published."""
        task, output = self._find_output(request, site)
        async with self._handle_storage_errors(task):
            receipt = await asyncio.to_thread(output.read_published_receipt)
            if receipt is not None:
                return await self._report_success(task, output, receipt)
            folder = await asyncio.to_thread(output.create_folder)
        return web.json_response({"folder": folder}, status=201)

    async def receive_file(self, request: web.Request, site: str) -> web.StreamResponse:
        """Store a chunk of the output, or publish the output when its receipt arrives."""
        task, output = self._find_output(request, site)
        folder, file = request.query.get("folder", ""), request.match_info["file"]
        if file == task.offer.receipt_name:
            text = await request_body.read_text(request)
            async with self._handle_storage_errors(task):
                receipt = await asyncio.to_thread(output.publish, folder, text)
                return await self._report_success(task, output, receipt)
        chunk, crc = _parse_chunk(request)
        model = await self._find_model(task)
        contract.check_upload(task.offer.task.role, file, chunk.total, model.tensor_bytes)
        async with self._handle_storage_errors(task):
            with await asyncio.to_thread(output.open_file, folder, file) as opened:
                if format_crc(await request_body.receive_chunk(request, opened, chunk)) != crc:
                    raise request_body.damaged_chunk_error(f"the CRC-32 of the chunk is not {crc}")
        return web.Response(status=204)

    def _find_reader(self, site: str, offer_id: str) -> SiteTask:
        """The task or probe for which a site downloads a model. Raises RequestError."""
        is_task = offer_id in self.store.tasks_by_site().get(site, {})
        probe = None if is_task else self.notices.find_probe(site, offer_id)
        return SiteTask(site=site, offer=probe) if probe else get_task(self.store, site, offer_id)

    async def _find_model(self, task: SiteTask) -> ModelFiles:
        try:
            return await asyncio.to_thread(find_model, task.offer.task, self.exchange)
        except FileNotFoundError as error:  # the aggregator deletes models of old rounds
            if await asyncio.to_thread(may_reappear, task.offer.task, self.exchange):
                message = "the gateway cannot see the task's model on its volume"
                raise RequestError(503, EXCHANGE_FAILED, message) from error
            raise withdrawn_error(task.offer.id) from error

    def _find_output(self, request: web.Request, site: str) -> tuple[SiteTask, StagedOutput]:
        task = get_task(self.store, site, request.match_info["id"])
        if task.progress.state == "Failed":
            raise withdrawn_error(task.offer.id)
        spec = task.offer.task
        root = self.exchange / contract.training_folder(spec.training, spec.uid)
        return task, StagedOutput(root, task.offer)

    async def _report_success(
        self, task: SiteTask, output: StagedOutput, receipt: str
    ) -> web.Response:
        """Store the results in a published receipt as the task's progress, and return it."""
        role = task.offer.task.role
        result = result_parsing.trim_result(
            role, await asyncio.to_thread(output.read_result, receipt)
        )
        await update_progress(self.store, task, Progress(state="Succeeded", result=result))
        return web.json_response({"receipt": receipt})

    @contextlib.asynccontextmanager
    async def _handle_storage_errors(self, task: SiteTask) -> AsyncIterator[None]:
        """Keep the task on hold while the exchange volume rejects its output.

        Raises RequestError, also if the task has been withdrawn in the meantime.
        """
        try:
            yield
        except ConnectionError:  # the connection to the site broke, not the exchange
            raise
        except FileNotFoundError as error:
            raise unknown_folder_error() from error
        except OSError as error:
            _log.exception("%s: cannot write the output to the exchange volume", task.offer.id)
            reason = EXCHANGE_FULL if contract.is_disk_full(error) else EXCHANGE_FAILED
            message = f"the coordinator's exchange cannot be written: {error.strerror}"
            current = get_task(self.store, task.site, task.offer.id)
            await update_progress(self.store, task, current.progress.with_hold(reason, message))
            raise RequestError(507 if reason == EXCHANGE_FULL else 503, reason, message) from error
        current = get_task(self.store, task.site, task.offer.id)
        if current.progress.reason in (EXCHANGE_FULL, EXCHANGE_FAILED):
            await update_progress(self.store, current, current.progress.without_hold())


def _parse_chunk(request: web.Request) -> tuple[Chunk, str]:
    """The chunk that a request carries, and its CRC-32. Raises RequestError."""
    try:
        if request.method == "POST":
            chunk = Chunk.from_query(request.query)
        else:
            chunk = Chunk.from_content_range(request.headers.get("Content-Range", ""))
    except ValueError as error:
        raise RequestError(400, "PieceInvalid", str(error)) from error
    crc = request.headers.get(CRC_HEADER, "")
    if not re.fullmatch("[0-9a-f]{8}", crc):
        raise RequestError(400, "PieceInvalid", f"{CRC_HEADER} is not 8 hexadecimal digits")
    if chunk.size > MAX_CHUNK_BYTES:
        raise RequestError(413, "PieceTooLarge", f"a chunk has at most {MAX_CHUNK_BYTES} bytes")
    return chunk, crc
