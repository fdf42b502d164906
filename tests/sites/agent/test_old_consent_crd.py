"""An agent on a cluster whose CRDs are older, so the API server drops the newer status fields."""

from datetime import timedelta
from pathlib import Path

from fedoperator.resources.metadata import Object
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.consent.cluster_store import ClusterConsentStore
from tests.support.sites.blocker_lines import why_no_consent
from tests.support.sites.offers import NOW, a_consent, an_offer


class PruningNamespace:
    """Stores a consent's status without `allowed`, and counts the writes."""

    def __init__(self, document: Object) -> None:
        self.consents, self.allowlist = {document["metadata"]["name"]: document}, None
        self.name, self.cluster, self.writes = "site", self, 0

    def put_status(self, kind: str, document: Object, status: Object) -> Object:
        self.writes += 1
        metadata = document["metadata"] | {"resourceVersion": str(self.writes)}
        kept = {name: value for name, value in status.items() if name != "allowed"}
        return document | {"metadata": metadata, "status": kept}

    def call(self, request: Object, *, is_write: bool = False) -> Object:
        return request


def test_a_dropped_field_is_not_written_again_until_the_consent_changes(tmp_path: Path) -> None:
    offer = an_offer()
    consent = a_consent(offer)
    namespace = PruningNamespace(consent.to_object())
    store = ClusterConsentStore(namespace, RunDir(tmp_path))
    for seconds in range(3):
        assert not why_no_consent(store.check(offer, NOW + timedelta(seconds=seconds)))
    assert namespace.writes == 1

    stored = namespace.consents[consent.name]
    metadata = stored["metadata"] | {"resourceVersion": "edited"}
    namespace.consents[consent.name] = stored | {"metadata": metadata, "status": {}}
    store.check(offer, NOW)
    assert namespace.consents[consent.name]["status"]["asked"]["training"] == offer.task.uid
