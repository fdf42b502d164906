"""Sends the final model of a training to the sites that contributed to it."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from aiohttp import web

from fedoperator.protocol.notices import ResultReport, TrainingNotice
from fedoperator.sites.gateway import request_body
from fedoperator.sites.gateway.errors import RequestError
from fedoperator.sites.gateway.model_files import ModelFiles
from fedoperator.sites.gateway.notice_board import NoticeBoard


@dataclass(frozen=True, slots=True)
class ResultHandlers:
    """Handles the requests under /v1/trainings. `on_report` gets each valid report of a site."""

    board: NoticeBoard
    on_report: Callable[[str, TrainingNotice, ResultReport], Awaitable[None]]

    async def send_file(self, request: web.Request, site: str) -> web.StreamResponse:
        """Send a file of the final model, or the bytes in `Range`."""
        (_, model), file = await self.find(request, site), request.match_info["file"]
        if file not in model.sizes or not await asyncio.to_thread((model.folder / file).is_file):
            raise RequestError(404, "FileUnknown", f"{file[:200]!r} is not part of this model")
        return model.send(file)

    async def receive_report(self, request: web.Request, site: str) -> web.StreamResponse:
        """Note that the site has stored the final model, or why it has not."""
        notice, _ = await self.find(request, site)
        assert notice.result is not None
        read = ResultReport.from_document
        report = await request_body.read_message(request, read, "ReportInvalid")
        if report.digest != notice.result.digest:
            message = f"digest: the final model has {notice.result.digest}"
            raise RequestError(400, "ReportInvalid", message)
        await self.on_report(site, notice, report)
        return web.Response(status=204)

    async def find(self, request: web.Request, site: str) -> tuple[TrainingNotice, ModelFiles]:
        """Raises the same RequestError for a training that is unknown, or another site's."""
        uid = request.match_info["uid"]
        found = await asyncio.to_thread(self.board.find_result, site, uid)
        if found is None:
            message = f"training {uid[:200]!r} has no final model for this site"
            raise RequestError(410, "ResultNotOffered", message)
        return found
