"""The routes of `fedtrain ui`, and its life from the printed link to Ctrl-C."""

import asyncio
import contextlib
import hashlib
import logging
import secrets
import signal
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from urllib.parse import parse_qsl

from aiohttp import hdrs, web
from aiohttp.typedefs import Handler

from fedoperator.cli.commands.ui.guard import RESPONSE_HEADERS, Guard
from fedoperator.cli.commands.ui.listener import Listener
from fedoperator.cli.commands.ui.target import Target
from fedoperator.common import escape
from fedoperator.common.errors import FieldError, UsageError
from fedoperator.owner.actions import Actions
from fedoperator.report.html import shell
from fedoperator.report.html.forms import Live

ANSWERS = {
    "try": Actions.start_trial,
    "stop": Actions.stop_trial,
    "allow": Actions.allow,
    "refuse": Actions.refuse,
    "withdraw": Actions.withdraw,
    "look": Actions.keep_draft,
    "change": Actions.change_settings,
    "roster": Actions.accept_roster,
    "limit": Actions.set_limit,
    "exempt": Actions.exempt,
    "charge": Actions.charge,
    "other-people": Actions.declare_other_people,
}

_TRAINING = "/{token}/trainings/{name:[a-z0-9][-a-z0-9]*}"
_TRIAL_INTERVAL = 0.5
_LAST_WAIT = 10.0  # for an open page's next refresh
_REFRESH_INTERVAL = 3.0  # a little more than that of live.js
_HEADER_LIMIT = 2**18  # browsers send along the cookies of everything else that runs on localhost


class Server:
    """Answers the page's requests. Pages are read in one thread and changes made in another, so
    that a slow page cannot delay a withdrawal, and two changes cannot overwrite each other.
    For the same reason, a third thread checks the data of an answer.

    `ends` tells live.js when the server ends by itself: never, later or now.
    """

    def __init__(self, target: Target, guard: Guard, ends: str = "never") -> None:
        self._ends, self._has_shown_end = ends, asyncio.Event()
        self._asked_at = -_LAST_WAIT
        self._target, self._guard, self._root = target, guard, f"/{guard.token}/"
        self._reading, self._changing = ThreadPoolExecutor(1), ThreadPoolExecutor(1)
        self._checking = ThreadPoolExecutor(1)
        if target.site is not None:
            target.site.in_turn = lambda change: self._changing.submit(change).result()

    def build_app(self) -> web.Application:
        app = web.Application(middlewares=[self._admit])
        app.on_response_prepare.append(_add_headers)
        app.add_routes([web.get("/{token}", self._start), web.get("/{token}/", self._start)])
        if self._target.site is not None:
            app.router.add_get("/{token}/site", self._show_site)
            app.router.add_get("/{token}/site/log.csv", self._export_log)
            for answer in ANSWERS:
                app.router.add_post(f"/{{token}}/site/{answer}", self._answer)
        if self._target.trainings is not None:
            app.router.add_get("/{token}/trainings", self._show_trainings)
            app.router.add_get(_TRAINING, self._show_trainings)
            app.router.add_post(f"{_TRAINING}/suspend", self._suspend)
            app.router.add_post(f"{_TRAINING}/resume", self._suspend)
        return app

    async def follow_trials(self, stop: asyncio.Event) -> None:
        while not stop.is_set():
            if self._target.site is not None:
                await _call(self._changing, self._target.site.follow_trials)
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(stop.wait(), _TRIAL_INTERVAL)

    async def show_end(self, stop: asyncio.Event) -> None:
        """Set `stop` once the open pages, if there are any, have fetched how the run has ended."""
        self._ends = "now"
        if time.monotonic() - self._asked_at < _LAST_WAIT:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(self._has_shown_end.wait(), _LAST_WAIT)
                await asyncio.sleep(_REFRESH_INTERVAL)  # for other tabs
        stop.set()

    async def close(self) -> None:
        if (site := self._target.site) is not None:
            for message in await _call(self._changing, lambda: list(site.withdraw_trials())):
                print(escape.line(message), file=sys.stderr)
        for threads in (self._checking, self._changing, self._reading):
            await asyncio.to_thread(threads.shutdown, cancel_futures=True)

    @web.middleware
    async def _admit(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        if (refusal := self._guard.find_refusal(request)) is not None:
            return web.Response(status=HTTPStatus.FORBIDDEN, text=refusal)
        try:
            return await handler(request)
        except (UsageError, OSError) as error:
            message, status = escape.lines(str(error)), HTTPStatus.UNPROCESSABLE_ENTITY
            headers = {"Fedtrain-Field": error.field} if isinstance(error, FieldError) else {}
        if not _is_navigation(request):  # live.js shows the text
            return web.Response(status=status, text=message, headers=headers)
        text = shell.render_message("This page cannot be shown", message)
        return web.Response(status=status, text=text, content_type="text/html")

    async def _start(self, _: web.Request) -> web.Response:
        (_title, path), *_others = await _call(self._reading, self._target.list_pages)
        return web.Response(status=HTTPStatus.FOUND, headers={hdrs.LOCATION: self._root + path})

    async def _show_site(self, request: web.Request) -> web.Response:
        assert self._target.site is not None
        return await self._show(request, "site", self._target.site.render)

    async def _show_trainings(self, request: web.Request) -> web.Response:
        trainings, name = self._target.trainings, request.match_info.get("name")
        assert trainings is not None
        if name is None:
            return await self._show(request, "trainings", trainings.render_list)
        return await self._show(request, name, lambda live: trainings.render_report(live, name))

    async def _show(
        self, request: web.Request, here: str, render: Callable[[Live], str]
    ) -> web.Response:
        def build() -> tuple[bytes, str]:
            pages = self._target.list_pages()
            links = [(title, self._root + path) for title, path in pages if path != here]
            live = Live(
                root=self._root,
                links=links,
                command=self._target.command,
                is_opening=_is_navigation(request),
            )
            # JSON text can contain lone surrogates, which UTF-8 cannot encode.
            body = render(live).encode("utf-8", "replace")
            return body, f'"{hashlib.sha256(body).hexdigest()}"'

        ends, self._asked_at = self._ends, time.monotonic()
        body, version = await _call(self._reading, build)
        if ends == "now":
            self._has_shown_end.set()
        headers = {"ETag": version, "Fedtrain-Ends": ends}
        if request.headers.get(hdrs.IF_NONE_MATCH) == version:
            return web.Response(status=HTTPStatus.NOT_MODIFIED, headers=headers)
        return web.Response(body=body, content_type="text/html", charset="utf-8", headers=headers)

    async def _export_log(self, _: web.Request) -> web.Response:
        assert self._target.site is not None
        body, is_intact = await _call(self._reading, self._target.site.export_log)
        name = "audit-log.csv" if is_intact else "audit-log-NOT-INTACT.csv"
        headers = {"Content-Disposition": f'attachment; filename="{name}"'}
        return web.Response(body=body, content_type="text/csv", charset="utf-8", headers=headers)

    async def _answer(self, request: web.Request) -> web.Response:
        site, act = self._target.site, ANSWERS[request.path.rpartition("/")[2]]
        assert site is not None
        typed = dict(parse_qsl((await request.read()).decode(errors="replace")))
        reads_data = act in (Actions.allow, Actions.change_settings)
        thread = self._checking if reads_data else self._changing
        return await self._change(thread, lambda: act(site, typed))

    async def _suspend(self, request: web.Request) -> web.Response:
        trainings, name = self._target.trainings, request.match_info["name"]
        assert trainings is not None
        suspend = request.path.endswith("/suspend")
        return await self._change(self._changing, lambda: trainings.set_suspended(name, suspend))

    async def _change(self, thread: ThreadPoolExecutor, act: Callable[[], str]) -> web.Response:
        said = escape.lines(await _call(thread, act))
        # Whoever has shared the link sees what is done in their name. The change is saved, so a
        # closed terminal must not make the page report a failure.
        with contextlib.suppress(OSError):
            if said:
                print(said, flush=True)
        return web.Response(text=said)


async def serve(target: Target, listener: Listener, *, is_attached: bool) -> None:
    """Print the link, and answer until SIGINT, SIGTERM or SIGHUP. If the server `is_attached` to a
    run or an agent, SIGTERM means that this has ended."""
    token, stop = secrets.token_urlsafe(24), asyncio.Event()
    guard = Guard(token=token, hostname=listener.address.host)
    server = Server(target, guard, "later" if is_attached else "never")
    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:  # as under nohup
            loop.add_signal_handler(number, stop.set)
    if is_attached:
        loop.add_signal_handler(signal.SIGTERM, lambda: loop.create_task(server.show_end(stop)))
    log = logging.StreamHandler()
    log.setFormatter(_TokenFilter(token))
    logging.basicConfig(handlers=[log])
    runner = web.AppRunner(
        server.build_app(), access_log=None, shutdown_timeout=2.0, max_field_size=_HEADER_LIMIT
    )
    await runner.setup()
    try:
        await web.SockSite(runner, listener.socket, ssl_context=listener.tls).start()
        print("Open this link, and keep it private. Ctrl-C stops the server.\n", flush=True)
        print(f"  {listener.address}/{token}/\n", flush=True)
        await server.follow_trials(stop)
    finally:
        await runner.cleanup()
        await server.close()


class _TokenFilter(logging.Formatter):
    """Hides the token, which aiohttp quotes when it cannot parse a request."""

    def __init__(self, token: str) -> None:
        super().__init__()
        self._token = token

    def format(self, record: logging.LogRecord) -> str:
        return super().format(record).replace(self._token, "TOKEN")


def _is_navigation(request: web.Request) -> bool:
    """Whether the browser will show the answer as a new page, and live.js has not asked for it."""
    return "text/html" in request.headers.get(hdrs.ACCEPT, "")


async def _add_headers(_: web.Request, response: web.StreamResponse) -> None:
    response.headers.update(RESPONSE_HEADERS)


async def _call[T](threads: ThreadPoolExecutor, function: Callable[[], T]) -> T:
    return await asyncio.get_running_loop().run_in_executor(threads, function)
