"""On a cluster, a site without a scratch claim would silently lose its state between rounds."""

from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from fedoperator.api.aggregation import codec_settings
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.consent.cluster_store import ClusterConsentStore
from tests.support.sites.blocker_lines import why_no_consent, why_not_ready
from tests.support.sites.offers import a_consent, an_offer


def waits_for_scratch(tmp_path, fields, has_claim):
    stateless = {"strategy": "FedAvg", "pull": None, "include": (), "exclude": (), "codec": None}
    offer = an_offer(stateless | fields)
    consent = a_consent(offer)
    document = consent.to_object()
    if has_claim:
        document["spec"]["give"] = {"scratch": {"claimName": "scratch"}}
    namespace = SimpleNamespace(name="site", consents={consent.name: document}, allowlist=None)
    store = ClusterConsentStore(namespace, RunDir(tmp_path))
    decision = store.check(offer, datetime.now(UTC), is_newest=False)
    assert not why_no_consent(decision)
    return any("--scratch" in line for line in why_not_ready(decision))


@pytest.mark.parametrize("has_claim", [False, True])
@pytest.mark.parametrize(
    ("codec", "needs_claim"),
    [("BFloat16", False), ("Int8", False), ("Int4", True), ("Int2", True), ("TopK", True)],
)
def test_a_codec_that_depends_on_error_feedback_waits_for_a_scratch_claim(
    tmp_path, codec, needs_claim, has_claim
):
    waits = waits_for_scratch(tmp_path, {"codec": codec_settings(codec)}, has_claim)
    assert waits == (needs_claim and not has_claim)


@pytest.mark.parametrize("has_claim", [False, True])
@pytest.mark.parametrize(
    "fields", [{"strategy": "SCAFFOLD"}, {"pull": 0.1}, {"include": ("a",)}, {"exclude": ("a",)}]
)
def test_state_that_stays_at_the_participant_waits_for_a_scratch_claim(tmp_path, fields, has_claim):
    assert waits_for_scratch(tmp_path, fields, has_claim) == (not has_claim)
