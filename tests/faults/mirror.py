"""Keeps a copy of every object that the API server stores, by lists and watches of its own."""

import asyncio
import json
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable
from typing import Any

import aiohttp

from fedoperator.api import GROUP, VERSION
from fedoperator.kube.api_session import ApiSession

Object = dict[str, Any]
Name = tuple[str, str]
"""The plural of an object's kind, and the object's name."""

WATCHED = {
    "federatedtrainings": f"/apis/{GROUP}/{VERSION}",
    "federatedrounds": f"/apis/{GROUP}/{VERSION}",
    "jobs": "/apis/batch/v1",
    "pods": "/api/v1",
    "services": "/api/v1",
    "networkpolicies": "/apis/networking.k8s.io/v1",
    "persistentvolumeclaims": "/api/v1",
}


def path(plural: str, namespace: str, *rest: str) -> str:
    prefix = WATCHED.get(plural, "/api/v1")
    return "/".join([prefix, "namespaces", namespace, plural, *rest])


class View:
    """The objects of one namespace: the present objects, and all objects that ever existed."""

    def __init__(self) -> None:
        self.objects: dict[Name, Object] = {}
        self.created: Counter[Name] = Counter()
        self.deleted: Counter[Name] = Counter()
        self.lives: dict[tuple[Name, str], list[str]] = defaultdict(list)
        """(kind and name, uid of the owner) → uids of all such objects, the oldest first."""
        self.models: dict[tuple[str, int], set[str]] = defaultdict(set)
        """(uid, round) of a training → every global model that the training's status has named for
        this round.
        """
        self.listeners: list[Callable[[str, Name, Object], None]] = []
        self._changed = asyncio.Event()

    def of(self, plural: str) -> dict[str, Object]:
        return {name: it for (kind, name), it in self.objects.items() if kind == plural}

    def get(self, plural: str, name: str) -> Object | None:
        return self.objects.get((plural, name))

    def uids(self) -> set[str]:
        return {it["metadata"]["uid"] for it in self.objects.values()}

    async def until(self, condition: Callable[[View], Any]) -> None:
        """Wait until the condition holds for the view; the caller sets a time limit."""
        while not condition(self):
            self._changed.clear()
            await self._changed.wait()

    def heard(self, kind: str, name: Name, it: Object) -> None:
        """Record a watch event, ADDED, MODIFIED or DELETED; a repeated event changes nothing."""
        old = self.objects.get(name)
        uid = it["metadata"]["uid"]
        if kind == "DELETED":
            if old is None or old["metadata"]["uid"] != uid:
                return
            del self.objects[name]
            self.deleted[name] += 1
        else:
            if old is not None and old["metadata"]["uid"] != uid:
                self.heard("DELETED", name, old)
                old = None
            kind = "MODIFIED" if old is not None else "ADDED"
            self.objects[name] = it
            if kind == "ADDED":
                self.created[name] += 1
                for owner in it["metadata"].get("ownerReferences", ()):
                    self.lives[name, owner["uid"]].append(uid)
        model = (it.get("status") or {}).get("globalModel")
        if name[0] == "federatedtrainings" and model is not None:
            self.models[uid, model["round"]].add(f"{model['path']} {model['digest']}")
        for listener in self.listeners:
            listener(kind, name, it)
        self._changed.set()


class Mirror:
    """Watches the objects of all namespaces that have a `View`."""

    def __init__(self, api: ApiSession) -> None:
        self._client = api._client
        self.views: dict[str, View] = {}

    async def run(self) -> None:
        context = self._client.rest_client.ssl_context
        async with (
            aiohttp.ClientSession(
                self._client.configuration.host,
                connector=aiohttp.TCPConnector(ssl=context, limit=0),
                timeout=aiohttp.ClientTimeout(total=None, sock_connect=10),
            ) as session,
            asyncio.TaskGroup() as group,
        ):
            for plural in WATCHED:
                group.create_task(self._follow(session, plural))

    async def _follow(self, session: aiohttp.ClientSession, plural: str) -> None:
        everywhere = f"{WATCHED[plural]}/{plural}"
        while True:
            try:
                async with session.get(everywhere) as answer:
                    answer.raise_for_status()
                    listed = await answer.json(content_type=None)
                self._listed(plural, listed["items"])
                version = listed["metadata"]["resourceVersion"]
                query = {"watch": "true", "resourceVersion": version, "timeoutSeconds": "3600"}
                async with session.get(everywhere, params=query) as answer:
                    answer.raise_for_status()
                    async for line in lines(answer.content):
                        event = json.loads(line)
                        if event["type"] == "ERROR":
                            break
                        self._heard(event["type"], plural, event["object"])
            except aiohttp.ClientError, TimeoutError, OSError:
                await asyncio.sleep(0.3)  # the API server is away, perhaps killed by the runner

    def _listed(self, plural: str, items: list[Object]) -> None:
        there = {(it["metadata"]["namespace"], it["metadata"]["name"]) for it in items}
        for namespace, view in self.views.items():
            for name, it in view.of(plural).items():
                if (namespace, name) not in there:
                    view.heard("DELETED", (plural, name), it)
        for it in items:
            self._heard("ADDED", plural, it)

    def _heard(self, kind: str, plural: str, it: Object) -> None:
        view = self.views.get(it["metadata"]["namespace"])
        if view is not None:
            view.heard(kind, (plural, it["metadata"]["name"]), it)


async def lines(content: aiohttp.StreamReader) -> AsyncIterator[bytes]:
    """Yield complete lines of a response, of any length, when they arrive."""
    rest = b""
    async for chunk in content.iter_any():
        *whole, rest = (rest + chunk).split(b"\n")
        for line in whole:
            yield line
