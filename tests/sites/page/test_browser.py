"""The owner's page in a real browser, with markup in every text that another party can choose."""

import pytest

from fedoperator.api.consent_status import CheckReport, RequestContext
from fedoperator.sites.records.audit import log
from tests.support import browser
from tests.support.browser import Reader
from tests.support.sites.offers import NOW, an_offer
from tests.support.sites.owner_page import SEALED, SEALING, OwnedSite, render_live, site, write_file

__all__ = ["site"]  # a fixture

pytestmark = pytest.mark.processes

MARKUP = '"></pre><img src=x onerror=alert(1)>'
LONG = "W" * 300


def test_texts_stay_text_and_fit_a_phone_and_paper(site: OwnedSite, reader: Reader) -> None:
    receipt = SEALED | {"seeds": {MARKUP: "a"}, "metrics": {MARKUP: 1}}
    site.send(site.train(site.start(**SEALING)), **receipt)
    site.end(alone={MARKUP: 1, f"{MARKUP} loss": 2}, together={MARKUP: 2, f"{MARKUP} loss": 1})
    for event in (MARKUP, "task", "result", "evaluation failed"):
        fields = {"training": MARKUP, "uid": MARKUP, "role": LONG, "error": MARKUP}
        log.append(site.root, event, fields)
    work = an_offer(
        {"training": "second", "uid": "5f0c1d2e-0000"},
        args=[MARKUP, LONG],
        env=[{"name": "A", "value": MARKUP}],
    )
    site.consents.check(work, NOW)
    report = CheckReport(id="a", state="Failed", message=MARKUP, findings=[f"{MARKUP}: {MARKUP}"])
    context = RequestContext(coordinator=MARKUP + LONG, key_holders=[MARKUP])
    site.consents.update_status("second.hospital-a", check=report, context=context)
    assert "<img" not in render_live(site.root)
    write_file(site.root)

    with reader.reading((site.root.parent / "page.html").as_uri(), width=360) as page:
        assert page.locator("img").count() == 0
        for section in ("waiting", "results", "log"):
            assert MARKUP in page.inner_text(f"#{section}")
        assert "Coordinator" not in page.inner_text("#waiting"), "the exact terms are folded"
        page.emulate_media(media="print")
        page.evaluate("dispatchEvent(new Event('beforeprint'))")
        assert page.locator("details:not([open])").count() == 0
        for media, width in (("print", 700), ("screen", 360)):
            page.emulate_media(media=media)
            page.set_viewport_size({"width": width, "height": 800})
            assert browser.overflow(page) <= 0
    assert reader.complaints == []
