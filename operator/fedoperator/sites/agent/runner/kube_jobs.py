"""Runs the work of a site as Jobs on a cluster; the participant's FederatedConsent owns each Job.

If the owner of the data deletes the consent, Kubernetes deletes its Jobs, even if the agent does
not run.
"""

import json
from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime

from fedoperator.api import API_VERSION
from fedoperator.api.consent import KIND
from fedoperator.api.training import Security
from fedoperator.kube.api_session import Object
from fedoperator.resources import job_status, jobs
from fedoperator.resources.labels import (
    OFFER_ANNOTATION,
    OFFER_ID_ANNOTATION,
    SITE_LABEL,
    TRAINING_LABEL,
)
from fedoperator.resources.site_protocol import InvalidOffer, Offer
from fedoperator.rounds.observed import WorkloadState, WorkloadStatus
from fedoperator.sites.agent.namespace_cache import NamespaceCache
from fedoperator.sites.agent.runner.base import ConsentStore
from fedoperator.sites.agent.runner.workloads import build_pod_workload
from fedoperator.sites.consent import Consent, parse_consent


class JobRunner:
    """Starts and ends the Jobs of a site on a cluster. site: the site's name. security: user and
    groups of the Jobs' pods."""

    def __init__(self, namespace: NamespaceCache, site: str, security: Security) -> None:
        self._namespace = namespace
        self._site = site
        self._security = security
        self._listed: list[Object] = []
        self._statuses: dict[str, WorkloadStatus] = {}

    def poll(self) -> bool:
        self._namespace.refresh()
        if self._listed is not self._namespace.jobs:
            found = ((_offer_id(job), self._read_status(job)) for job in self._namespace.jobs)
            self._statuses = {id: replace(child, name=id) for id, child in found if child}
            self._listed = self._namespace.jobs
        return False

    def statuses(self) -> Mapping[str, WorkloadStatus]:
        return self._statuses

    def start(self, offer: Offer, consent: Consent) -> None:
        owner = self._namespace.consents[consent.name]["metadata"]["uid"]
        workload = build_pod_workload(
            offer, consent.spec.give, self._namespace.name, self._security
        )
        job = jobs.build_job(workload, "")
        reference = {"apiVersion": API_VERSION, "kind": KIND, "name": consent.name, "uid": owner}
        job["metadata"]["ownerReferences"] = [{**reference, "controller": True}]
        job["metadata"]["annotations"][OFFER_ID_ANNOTATION] = offer.id
        job["metadata"]["annotations"][OFFER_ANNOTATION] = json.dumps(offer.to_document())
        for labelled in (job, job["spec"]["template"]):
            labelled["metadata"]["labels"][SITE_LABEL] = self._site
        create = self._namespace.cluster.create(job, owner)
        self._namespace.call(create, is_write=True)

    def is_allowed(self, child: WorkloadStatus, consents: ConsentStore, now: datetime) -> bool:
        job = next(job for job in self._namespace.jobs if job["metadata"]["uid"] == child.uid)
        try:
            offer = Offer.from_document(
                json.loads(job["metadata"]["annotations"][OFFER_ANNOTATION])
            )
        except (
            KeyError,
            json.JSONDecodeError,
            InvalidOffer,
        ):  # another version has started the Job
            return self._is_training_allowed(job, now)
        return not consents.check(offer, now, is_newest=False).violations

    def _is_training_allowed(self, job: Object, now: datetime) -> bool:
        """Whether the consent that owns a Job still allows its training. The other fields are
        compared when the gateway names the Job's offer."""
        training = _offer_id(job).partition(".")[0]
        for owner in job["metadata"].get("ownerReferences") or []:
            document = self._namespace.consents.get(owner["name"])
            if document is not None and "deletionTimestamp" not in document["metadata"]:
                allow = parse_consent(owner["name"], document)[0].spec.allow
                if allow is not None and allow.training == training:
                    return allow.until is None or now < allow.until
        return False

    def stop(self, child: WorkloadStatus) -> None:
        for job in self._namespace.jobs:
            metadata = job["metadata"]
            if metadata["uid"] == child.uid and not child.deleting:
                request = self._namespace.cluster.delete_job(
                    self._namespace.name, metadata["name"], child.uid
                )
                self._namespace.call(request, is_write=True)

    def _read_status(self, job: Object) -> WorkloadStatus | None:
        """The state of a Job, with facts from its pods and their events where the Job's own status
        is not enough."""
        cluster, namespace = self._namespace.cluster, self._namespace.name
        metadata, now = job["metadata"], datetime.now(UTC)
        known = self._statuses.get(_offer_id(job))
        if known is not None and known.finished and known.uid == metadata["uid"]:
            return known  # do not read the pods again: those of a finished Job may be gone
        if not job_status.needs_pods(job, now):
            return job_status.read_job(job)
        training, uid = metadata["labels"][TRAINING_LABEL], metadata["uid"]
        pods = self._namespace.call(cluster.list_pods(namespace, training, [uid]))
        child = job_status.read_job(job, pods)
        if child is None:
            return None
        child = job_status.detect_lost_node(child, pods, now)
        child = job_status.detect_stuck_sidecar(child, pods, now)
        if child.state is WorkloadState.PENDING and child.problem is None:
            events = []
            for document in (job, *pods[:1]):
                about = cluster.list_events(namespace, document["metadata"]["uid"])
                events += self._namespace.call(about)
            child = job_status.read_job(job, pods, events) or child
        return child


def _offer_id(job: Object) -> str:
    """The `Offer.id` of the work that the Job does."""
    id: str = job["metadata"]["annotations"][OFFER_ID_ANNOTATION]
    return id
