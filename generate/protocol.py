"""Writes the page about the routes that a proxy must allow, from `fedoperator.protocol`."""

import inspect

from fedoperator.protocol import chunks, keys, listing, notices
from fedoperator.protocol.routes import Route
from generate.text import FRONT_MATTER, cell, code, read_docstrings, table

INTRODUCTION = f"""{FRONT_MATTER}
# Gateway protocol

To [configure a proxy](../how-to/site-operations.md#gateway-routes), you can rely on the methods and
paths of the routes, the names of the headers, and the sizes of requests. Queries, the headers'
values and all messages are **internal, and may change in any release**, so a proxy must pass them
on unchanged.

A site's agent talks to the gateway over HTTP, and starts every request itself. Among [supported
versions](../how-to/upgrade.md#mixed-versions), messages only gain fields, and both ends ignore keys
that they don't know, so you can upgrade them separately. The messages are defined in
`operator/fedoperator/protocol/`.

## Routes

A request carries `Authorization: Bearer SITE.KEY`, `Fedtrain-Agent`, `{keys.AGENT_HEADER}`,
`{notices.FEATURES_HEADER}`, `{listing.TOKENS_HEADER}` and perhaps `{keys.CONSENTS_HEADER}`.
Downloads accept `Range`, and an uploaded chunk has up to {chunks.MAX_CHUNK_BYTES >> 20} MiB and a
`{chunks.CRC_HEADER}`. The agent uploads with `POST`, although the gateway also takes `PUT`.
"""


def files() -> dict[str, str]:
    docs = read_docstrings(inspect.getsource(Route))
    rows = [
        [", ".join(route.methods), code(route.path.replace(":.+", "")), cell(docs[route.name])]
        for route in Route
    ]
    routes = table(["Method", "Path", "Purpose"], rows)
    return {"docs/reference/protocol.md": f"{INTRODUCTION}\n{routes}"}
