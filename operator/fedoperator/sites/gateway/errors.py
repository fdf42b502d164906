"""The errors that the gateway sends to agents, each as an `ErrorResponse`."""

import logging
from collections.abc import Awaitable, Callable, Sequence
from http import HTTPStatus

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

from fedoperator.protocol.notices import ErrorResponse
from fedtrain.contract import UploadRefused

_log = logging.getLogger(__name__)


class RequestError(Exception):
    """Rejects a request with an HTTP `status`. `missing` names files to be sent again."""

    def __init__(
        self, status: int, reason: str, message: str, missing: Sequence[str] | None = None
    ) -> None:
        super().__init__(message)
        self.status = status
        self.reason = reason
        self.missing = missing

    def to_response(self) -> web.Response:
        body = ErrorResponse(reason=self.reason, message=str(self), missing=self.missing)
        headers = {"WWW-Authenticate": "Bearer"} if self.status == HTTPStatus.UNAUTHORIZED else None
        return web.json_response(body.to_document(), status=self.status, headers=headers)


def withdrawn_error(offer_id: str) -> RequestError:
    """The error for a task that was withdrawn, or that belongs to another site."""
    return RequestError(410, "WorkNotWanted", f"task {offer_id[:200]!r} is not on offer")


def unstored_keys_error(site: str, why: Exception) -> RequestError:
    _log.warning("cannot store the keys that %s proposes: %s", site, why)
    return RequestError(503, "KeysNotStored", "the coordinator cannot store your keys right now")


def unknown_folder_error() -> RequestError:
    message = "the staging folder of this output does not exist; restart the upload"
    return RequestError(404, "FolderUnknown", message)


def shorten_parse_errors(record: logging.LogRecord) -> bool:
    """A filter for aiohttp's log, which shortens the message about a request that is not HTTP."""
    error = record.exc_info[1] if record.exc_info else None
    if isinstance(error, HttpProcessingError):
        record.msg, record.args = "rejected a request: %r", (str(error)[:200],)
        record.exc_info = None
    return True


@web.middleware
async def error_middleware(
    request: web.Request, handler: Callable[[web.Request], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """Answer a failed request with an error in JSON, and write unexpected errors into the log."""
    try:
        return await handler(request)
    except (RequestError, UploadRefused) as error:
        if isinstance(error, UploadRefused):
            error = RequestError(400, error.reason, str(error))
        if error.status == HTTPStatus.BAD_REQUEST:  # the site reports only the reason
            _log.warning("rejected %r: %r", request.path[:200], str(error)[:300])
        return error.to_response()
    except web.HTTPException as error:  # aiohttp refuses the path, the method or a large body
        reason = HTTPStatus(error.status).phrase.title().replace(" ", "")
        message = f"{request.path[:200]!r}: {error.text}"
        return RequestError(error.status, reason, message).to_response()
    except ConnectionError:  # the site is gone, so nobody receives this answer
        return RequestError(408, "ConnectionBroken", "the connection broke").to_response()
    except Exception:
        _log.exception("%s %r failed", request.method, request.path[:200])
        message = "internal error (see the gateway's log); try again later"
        return RequestError(500, "GatewayFailed", message).to_response()
