"""Does in a browser what the owners of invited sites do."""

from collections.abc import Mapping

from playwright.sync_api import Locator, expect

from tests.support.sites.terminals import Terminal
from tests.support.ui import press, type_into

PATIENCE = 1200.0
"""Seconds for one step, in which several processes may load an encoder."""
LONG = PATIENCE * 1000


def read_link(agent: Terminal) -> str:
    agent.shows("your page is at ")
    return agent.shows(" ").strip()


def hold_call(requests: Mapping[str, Locator]) -> None:
    """Each owner types the fingerprint that another one reads from their page."""
    heard = [one.locator(".fingerprint").inner_text(timeout=LONG) for one in requests.values()]
    for at, request in enumerate(requests.values()):
        type_into(request.locator("[name=fingerprint]"), heard[at - 1])
        request.locator("[name=confirmed]").check()
        press(request, "Accept the roster")
        expect(request.locator(".fingerprint")).to_have_count(0)


def choose_data(request: Locator, **places: object) -> None:
    for name, place in places.items():
        type_into(request.locator(f"[name={name}]"), str(place))
    request.get_by_label("Nobody has two records").check()


def run_trial(request: Locator) -> None:
    press(request, "Try it")
    expect(request).to_contain_text("Tried at", timeout=LONG)
    expect(request).to_contain_text("The trial has passed")


def allow(request: Locator, limit: float) -> None:
    type_into(request.get_by_label("privacy limit"), str(limit))
    press(request, "Allow")
