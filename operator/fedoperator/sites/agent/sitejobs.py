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
from fedoperator.cluster.api import Object
from fedoperator.objects import jobs, reading
from fedoperator.objects.labels import OFFER, SITE_LABEL, TRAINING_LABEL, WORK
from fedoperator.objects.remote import Offer, Unfit
from fedoperator.rounds.observed import Child, ChildState
from fedoperator.sites.agent.namespace import SiteNamespace
from fedoperator.sites.agent.workloads import pod_workload
from fedoperator.sites.agent.workplace import Consents
from fedoperator.sites.consent import Consent, read


class SiteJobs:
    """Starts and ends the Jobs of a site on a cluster. site: the site's name. security: user and
    groups of the Jobs' pods."""

    def __init__(self, namespace: SiteNamespace, site: str, security: Security) -> None:
        self._namespace = namespace
        self._site = site
        self._security = security
        self._listed: list[Object] = []
        self._children: dict[str, Child] = {}

    def look(self) -> bool:
        self._namespace.refresh()
        if self._listed is not self._namespace.jobs:
            found = ((_work(job), self._child(job)) for job in self._namespace.jobs)
            self._children = {id: replace(child, name=id) for id, child in found if child}
            self._listed = self._namespace.jobs
        return False

    def children(self) -> Mapping[str, Child]:
        return self._children

    def start(self, offer: Offer, consent: Consent) -> None:
        owner = self._namespace.consents[consent.name]["metadata"]["uid"]
        workload = pod_workload(offer, consent.spec.give, self._namespace.name, self._security)
        job = jobs.job(workload, "")
        reference = {"apiVersion": API_VERSION, "kind": KIND, "name": consent.name, "uid": owner}
        job["metadata"]["ownerReferences"] = [{**reference, "controller": True}]
        job["metadata"]["annotations"][WORK] = offer.id
        job["metadata"]["annotations"][OFFER] = json.dumps(offer.to_document())
        for labelled in (job, job["spec"]["template"]):
            labelled["metadata"]["labels"][SITE_LABEL] = self._site
        create = self._namespace.cluster.create(job, owner)
        self._namespace.answer_to(create, changes=True)

    def is_allowed(self, child: Child, consents: Consents, now: datetime) -> bool:
        job = next(job for job in self._namespace.jobs if job["metadata"]["uid"] == child.uid)
        try:
            offer = Offer.from_document(json.loads(job["metadata"]["annotations"][OFFER]))
        except (KeyError, json.JSONDecodeError, Unfit):  # another version has started the Job
            return self._is_training_allowed(job, now)
        return not consents.answer(offer, now, is_newest=False).refusals

    def _is_training_allowed(self, job: Object, now: datetime) -> bool:
        """Whether the consent that owns a Job still allows its training. The other fields are
        compared when the gateway names the Job's offer."""
        training = _work(job).partition(".")[0]
        for owner in job["metadata"].get("ownerReferences") or []:
            document = self._namespace.consents.get(owner["name"])
            if document is not None and "deletionTimestamp" not in document["metadata"]:
                allow = read(owner["name"], document)[0].spec.allow
                if allow is not None and allow.training == training:
                    return allow.until is None or now < allow.until
        return False

    def end(self, child: Child) -> None:
        for job in self._namespace.jobs:
            metadata = job["metadata"]
            if metadata["uid"] == child.uid and not child.deleting:
                request = self._namespace.cluster.delete_job(
                    self._namespace.name, metadata["name"], child.uid
                )
                self._namespace.answer_to(request, changes=True)

    def _child(self, job: Object) -> Child | None:
        """The state of a Job, with facts from its pods and their events where the Job's own status
        is not enough."""
        cluster, namespace = self._namespace.cluster, self._namespace.name
        metadata, now = job["metadata"], datetime.now(UTC)
        known = self._children.get(_work(job))
        if known is not None and known.finished and known.uid == metadata["uid"]:
            return known  # do not read the pods again: those of a finished Job may be gone
        if not reading.wants_pods(job, now):
            return reading.child(job)
        training, uid = metadata["labels"][TRAINING_LABEL], metadata["uid"]
        pods = self._namespace.answer_to(cluster.pods(namespace, training, [uid]))
        child = reading.child(job, pods)
        if child is None:
            return None
        child = reading.with_its_nodes(child, pods, now)
        child = reading.with_its_sidecars(child, pods, now)
        if child.state is ChildState.PENDING and child.trouble is None:
            events = []
            for document in (job, *pods[:1]):
                about = cluster.events(namespace, document["metadata"]["uid"])
                events += self._namespace.answer_to(about)
            child = reading.child(job, pods, events) or child
        return child


def _work(job: Object) -> str:
    """The `Offer.id` of the work that the Job does."""
    id: str = job["metadata"]["annotations"][WORK]
    return id
