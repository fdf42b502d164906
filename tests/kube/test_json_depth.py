"""An object that is nested too deep for Python's JSON does not make other objects unreadable."""

import json
from typing import Any

import aiohttp
import pytest
from aiohttp import web

from fedoperator.kube import json_depth, response_sanitizer


def nested(levels: int, begin: str = '{"a":', end: str = "}") -> str:
    return begin * levels + "1" + end * levels


def test_json_within_the_limit_is_read_unchanged():
    text = '{"items":[' + ",".join(['{"a":[1,{"b":"]}"}]}'] * 200) + "]}"
    assert json_depth.truncate(text.encode()) == text.encode()
    assert json_depth.loads(text) == json.loads(text)
    whole = nested(json_depth.MAX_DEPTH)
    assert json_depth.truncate(whole.encode()) == whole.encode()


@pytest.mark.parametrize(("begin", "end"), [('{"a":', "}"), ("[", "]"), ('[{"[{\\"":', "}]")])
def test_values_below_the_limit_become_null_and_the_rest_is_read(begin, end):
    deep = nested(9000, begin, end)
    found = json_depth.loads(
        f'{{"before":{{"x":[1]}},"deep":{deep},"again":[{deep}],"after":"}}]"}}'
    )
    assert found["before"] == {"x": [1]}
    assert found["after"] == "}]"
    assert list(found) == ["before", "deep", "again", "after"]


def test_a_text_that_ends_below_the_limit_is_invalid_json():
    with pytest.raises(ValueError, match="Expecting"):
        json_depth.loads('{"a":' * 5000)


async def test_kopf_gets_no_deep_values_and_no_large_fields_of_a_list():
    metadata = {"name": "a", "managedFields": [{}]}
    job: Any = {"metadata": metadata, "spec": {"template": {}, "suspend": True}}
    deep = nested(3000)

    async def answer(request: web.BaseRequest) -> web.Response:
        if request.query.get("watch"):
            return web.Response(
                text=f'{{"a":1}}\n{deep}\n{{"b":2}}\n{{"cut', content_type="application/json"
            )
        return web.Response(text=json.dumps({"items": [job]}), content_type="application/json")

    runner = web.ServerRunner(web.Server(answer))
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        url = f"http://127.0.0.1:{runner.addresses[0][1]}/"
        async with aiohttp.ClientSession(response_class=response_sanitizer.Response) as session:
            async with session.get(url) as listed:
                found = await listed.json()
            async with session.get(url, params={"watch": "true"}) as watched:
                lines = [chunk async for chunk in watched.content.iter_chunked(7)]
    finally:
        await runner.cleanup()
    assert found == {"items": [{"metadata": {"name": "a"}, "spec": {"suspend": True}}]}
    first, second, third, rest = b"".join(lines).split(b"\n")
    assert (json.loads(first), json.loads(third)) == ({"a": 1}, {"b": 2})
    assert list(json.loads(second)) == ["a"]
    assert rest == b"", "kopf, and so the operator, would end at half an event"
