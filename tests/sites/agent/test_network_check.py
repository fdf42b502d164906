"""Only a block beside a working connection counts as enforcement, and the owner is told first."""

import itertools
import socket
import subprocess
import sys
from datetime import timedelta
from typing import get_args

import pytest

from fedoperator.api.consent_status import NetworkReport, RequestContext
from fedoperator.owner.form import request_form
from fedoperator.owner.page import terms
from fedoperator.sites.agent.network import probe
from fedoperator.sites.records.consent import request_text
from fedoperator.sites.records.consent.coverage import Consent
from tests.support.sites.blocker_lines import list_uncovered
from tests.support.sites.offers import NOW, a_consent, an_offer

pytestmark = pytest.mark.promise

VERDICTS = get_args(NetworkReport.model_fields["verdict"].annotation)
OUTCOMES = {"+": probe.ANSWERED, "-": probe.BLOCKED, "?": probe.SILENT}
NETWORKS = {
    "enforced": ("-", "+", "Enforced"),
    "closed until the policy arrives": ("-", "-----+", "Enforced"),
    "open until the policy arrives": ("+-", "+", "OpenAtStart"),
    "open": ("+", "+", "NotEnforced"),
    "open, but slow to come up": ("-----+", "----+", "NotEnforced"),
    "open, and then broken": ("++-", "++-", "NotEnforced"),
    "open, with lost packets": ("--+--+", "+", "NotEnforced"),
    "broken": ("-", "-", "NotChecked"),
    "whose agent stops": ("-", "++-", "NotChecked"),
    "behind a proxy": ("?", "+", "NotChecked"),
}
"""The outcomes at the forbidden and at the control port, whose last ones last, and the verdict."""


@pytest.mark.parametrize("network", NETWORKS)
def test_the_verdict_on_a_network(network):
    *texts, verdict = NETWORKS[network]
    series = (itertools.chain(text, itertools.repeat(text[-1])) for text in texts)
    ports = dict(zip((probe.FORBIDDEN_PORT, probe.CONTROL_PORT), series, strict=True))
    assert probe.measure(lambda port: OUTCOMES[next(ports[port])], pause=0) == verdict


def test_a_connection_without_the_greeting_is_neither_answered_nor_blocked(monkeypatch):
    monkeypatch.setattr(probe, "_TIMEOUT", 0.2)
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        assert probe.connect(*server.getsockname()) == probe.BLOCKED
        server.listen()
        assert probe.connect(*server.getsockname()) == probe.SILENT


def test_the_probe_starts_without_slow_imports():
    program = f"import sys, {probe.__name__}; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert not {"pydantic", "asyncio", "fedtrain"} & set(loaded)


def asked_with(report: NetworkReport | None) -> Consent:
    consent = a_consent().with_request(an_offer(), NOW, [])
    return consent.with_status(context=RequestContext(network=report))


@pytest.mark.parametrize("verdict", [*VERDICTS, None])
@pytest.mark.parametrize("is_trial", [False, True])
def test_a_request_on_a_cluster_warns_unless_policies_are_enforced(verdict, is_trial):
    report = verdict and NetworkReport(verdict=verdict)
    consent = asked_with(report)
    rows = dict(request_text.list_rows(consent, consent.spec, on_cluster=True, is_trial=is_trial))
    assert ("the script can send" in rows["Network"]) == (verdict != "Enforced")
    assert (terms.label_network(report).tone == "good") == (verdict == "Enforced")
    assert "Network" not in dict(request_text.list_rows(consent, consent.spec))
    assert not list_uncovered(consent, an_offer(), NOW)


def test_a_form_is_outdated_by_another_verdict_but_not_by_another_check():
    def build(verdict, hours):
        report = NetworkReport(verdict=verdict, time=NOW + timedelta(hours=hours))
        return request_form.build(asked_with(report), [], on_cluster=True)

    assert build("Enforced", 0) == build("Enforced", 1) != build("NotEnforced", 1)
