"""The errors that the gateway sends to agents, as JSON with a CamelCase `reason` and one sentence
as `message`."""

import logging
from collections.abc import Awaitable, Callable, Sequence
from http import HTTPStatus

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

_log = logging.getLogger(__name__)


class RequestRefused(Exception):
    """The gateway refuses a request.

    status: HTTP status. reason: a CamelCase word for programs. The error's text is one sentence.
    missing: names of the files that the site must send again.
    """

    def __init__(
        self, status: int, reason: str, sentence: str, missing: Sequence[str] | None = None
    ) -> None:
        super().__init__(sentence)
        self.status = status
        self.reason = reason
        self.missing = missing

    def answer(self) -> web.Response:
        document: dict[str, object] = {"reason": self.reason, "message": str(self)}
        if self.missing is not None:
            document["missing"] = self.missing
        headers = {"WWW-Authenticate": "Bearer"} if self.status == HTTPStatus.UNAUTHORIZED else None
        return web.json_response(document, status=self.status, headers=headers)


def not_wanted(work: str) -> RequestRefused:
    """The refusal of a request for work that was withdrawn, or that belongs to another site."""
    return RequestRefused(410, "WorkNotWanted", f"{work[:200]!r} is not wanted (any more)")


def folder_unknown() -> RequestRefused:
    sentence = "the folder of this output does not exist (any more); send everything again"
    return RequestRefused(404, "FolderUnknown", sentence)


def shortened(record: logging.LogRecord) -> bool:
    """A filter for aiohttp's log, which shortens the message about a request that is not HTTP."""
    error = record.exc_info[1] if record.exc_info else None
    if isinstance(error, HttpProcessingError):
        record.msg, record.args = "refused a request: %r", (str(error)[:200],)
        record.exc_info = None
    return True


@web.middleware
async def as_json(
    request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """Answer a failed request with an error in JSON, and write unexpected errors into the log."""
    try:
        return await handler(request)
    except RequestRefused as error:
        if error.status == HTTPStatus.BAD_REQUEST:  # the site reports only the reason
            _log.warning("refused %r: %r", request.path[:200], str(error)[:300])
        return error.answer()
    except web.HTTPException as error:  # aiohttp refuses the path, the method or a large body
        reason = HTTPStatus(error.status).phrase.title().replace(" ", "")
        return RequestRefused(
            error.status, reason, f"{request.path[:200]!r}: {error.text}"
        ).answer()
    except ConnectionError:  # the site is gone, so nobody receives this answer
        return RequestRefused(408, "ConnectionBroken", "the connection broke").answer()
    except Exception:
        _log.exception("%s %r failed", request.method, request.path[:200])
        sentence = "the gateway's log has the error; try again later"
        return RequestRefused(500, "GatewayFailed", sentence).answer()
