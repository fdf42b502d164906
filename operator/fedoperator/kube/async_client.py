"""The requests that the operator makes to a Kubernetes API server.

The operator creates an object once, by POST, and never applies the object again. Every write names
the state that it expects: a status write names the uid and resourceVersion, a deletion names the
uid.
"""

import time
from collections.abc import Collection, Mapping
from typing import Any

from fedoperator.api import API_VERSION, GROUP, VERSION
from fedoperator.api import allowlist as allowlist_api
from fedoperator.api import consent as consent_api
from fedoperator.api import round as round_api
from fedoperator.api import site as site_api
from fedoperator.api import training as training_api
from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.kube import errors
from fedoperator.kube.api_session import JSON, ApiSession, Object
from fedoperator.resources import jobs
from fedoperator.resources.labels import JOB_UID_LABEL, TRAINING_LABEL, attempt_key, is_resident
from fedoperator.rounds.observed import AttemptKey

PAGE_SIZE = 50
"""Maximum number of objects in one chunk of a list from the API server. Users can make each object
as large as a megabyte."""

MAX_UIDS_IN_SELECTOR = 25
"""Maximum number of Jobs whose pods the operator lists by the Jobs' uids. For more than NAMED Jobs,
the operator lists all pods of the training: a selector of all uids would be as long as the
answer."""

STALE_LIST_WINDOW = 600.0
"""Seconds after the creation of a Job in which the operator refuses a list of Jobs that is older
than this Job. After LAG seconds the operator accepts older lists, because resourceVersions go back
when a cluster is restored from a backup."""

METADATA = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"
"""The media type that asks for a list of objects without spec and status."""

MAX_EVENTS = 20
"""Maximum number of events that the operator reads for one object; it uses only the last
warning."""

_COLLECTIONS = {
    "Job": ("/apis/batch/v1", "jobs"),
    "Service": ("/api/v1", "services"),
    "PersistentVolumeClaim": ("/api/v1", "persistentvolumeclaims"),
    "PodGroup": ("/apis/scheduling.k8s.io/v1beta1", "podgroups"),
    "NetworkPolicy": ("/apis/networking.k8s.io/v1", "networkpolicies"),
    training_api.KIND: (f"/apis/{GROUP}/{VERSION}", training_api.PLURAL),
    round_api.KIND: (f"/apis/{GROUP}/{VERSION}", round_api.PLURAL),
    site_api.KIND: (f"/apis/{GROUP}/{VERSION}", site_api.PLURAL),
    consent_api.KIND: (f"/apis/{GROUP}/{VERSION}", consent_api.PLURAL),
    allowlist_api.KIND: (f"/apis/{GROUP}/{VERSION}", allowlist_api.PLURAL),
}


class AsyncKubeClient:
    """The operator's requests to the API server: all that a reconciliation reads and writes.

    Every method raises errors.ClusterError if its request fails. The methods return Kubernetes
    objects as the dicts that the API server has sent. Only FederatedRounds are parsed, because only
    the operator writes them.
    """

    def __init__(self, api: ApiSession) -> None:
        self._api = api
        self._last_created: dict[str, tuple[int, float]] = {}
        """Path of a collection of Jobs → resourceVersion of the last Job created in it (a number,
        KEP-5504), and the time of that Job's creation."""
        self._served: set[str] = set()
        """Kinds of objects that the API server is known to serve."""

    async def serves_kind(self, kind: str) -> bool:
        """Whether the API server serves `kind`, one of the kinds that the operator creates."""
        if kind not in self._served:
            try:
                await self._api.request("GET", _COLLECTIONS[kind][0])
            except errors.Gone:
                return False
            self._served.add(kind)
        return True

    async def list_jobs(self, namespace: str, training: str) -> list[Object]:
        """The Jobs with the training's label, also Jobs that the training does not own.

        Raises Conflict if the API server's list is older than a Job that this process has made.
        """
        return await self._list(_path("Job", namespace), _training_selector(training))

    async def list_pods(
        self, namespace: str, training: str, owners: Collection[str]
    ) -> list[Object]:
        """The pods of the training's Jobs with the uids `owners`; for more than NAMED uids, all
        pods of the training."""
        path, selector = f"/api/v1/namespaces/{namespace}/pods", _training_selector(training)
        if len(owners) <= MAX_UIDS_IN_SELECTOR:
            selector += f",{JOB_UID_LABEL} in ({','.join(sorted(owners))})"
        return await self._list(path, selector)

    async def list_objects(self, kind: str, namespace: str, selector: str = "") -> list[Object]:
        """The objects of a kind that match the label selector. Jobs include the pod template and
        the annotation OFFER, which the method `jobs` leaves out."""
        return await self._list(_path(kind, namespace), selector, full=True)

    async def get_object(self, kind: str, namespace: str, name: str) -> Object | None:
        """The object `name` of a kind, or None if the object does not exist."""
        try:
            return await self._api.request("GET", _path(kind, namespace, name))
        except errors.Gone:
            return None

    async def _list(
        self, path: str, selector: str, accept: str = JSON, *, full: bool = False
    ) -> list[Object]:
        """The objects in all chunks of one consistent list. Raises Gone if the list expires between
        two chunks."""
        found: list[Object] = []
        query = {"labelSelector": selector, "limit": str(PAGE_SIZE)}
        created, created_at = self._last_created.get(path, (0, 0.0))
        while True:
            response = await self._api.request("GET", path, query=query, accept=accept)
            older = int(response["metadata"]["resourceVersion"]) < created
            if older and time.monotonic() - created_at < STALE_LIST_WINDOW:
                raise errors.Conflict(
                    f"the list of {path} is older than an object that the operator created in it"
                )
            for item in response.get("items") or []:
                # The operator never reads managedFields, which take a third of a Job.
                item["metadata"].pop("managedFields", None)
                if path.endswith("/jobs") and not full and not is_resident(item):
                    # The operator reads the pod template only in a hub's Job, for the hub's token.
                    jobs.strip_large_fields(item)
                found.append(item)
            rest = response["metadata"].get("continue")
            if not rest:
                return found
            query = {**query, "continue": rest}

    async def list_events(self, namespace: str, uid: str) -> list[Object]:
        """The first EVENTS events about the object with the uid `uid`."""
        path = f"/api/v1/namespaces/{namespace}/events"
        query = {"fieldSelector": f"involvedObject.uid={uid}", "limit": str(MAX_EVENTS)}
        response = await self._api.request("GET", path, query=query)
        return list(response.get("items") or [])

    async def get_training(self, namespace: str, name: str) -> Object:
        """Read the FederatedTraining. Raises Gone."""
        return await self._api.request("GET", _path(training_api.KIND, namespace, name))

    async def get_round(self, namespace: str, name: str, owner: str) -> FederatedRound | None:
        """Return the FederatedRound `name`, or None if the training with the uid `owner` has no
        such round."""
        try:
            found = await self._api.request("GET", _path(round_api.KIND, namespace, name))
        except errors.Gone:
            return None
        # Ignore a FederatedRound whose training was deleted and created again; garbage collection
        # deletes the FederatedRound.
        if not is_owned(found, owner):
            return None
        record = FederatedRound.from_object(found)
        # Ignore a FederatedRound whose spec.round does not match its name: a user has written it by
        # hand.
        expected_name = round_api.round_name(record.spec.training, record.spec.round)
        return record if expected_name == name else None

    async def list_rounds(self, namespace: str, training: str) -> list[Object]:
        """The FederatedRounds with the training's label, as metadata only."""
        # A whole FederatedRound of a thousand participants has 175 KB.
        return await self._list(
            _path(round_api.KIND, namespace), _training_selector(training), METADATA
        )

    async def create_round(self, training: Training, record: FederatedRound) -> FederatedRound:
        """Create the FederatedRound and return it as stored. Raises Conflict if the round has begun
        already, and NameTaken if another owner has an object of that name."""
        document: Object = {
            "apiVersion": API_VERSION,
            "kind": round_api.KIND,
            "metadata": {
                "name": record.name,
                "namespace": training.namespace,
                "labels": {TRAINING_LABEL: training.name},
                "ownerReferences": [jobs.owner_reference(training)],
            },
            "spec": record.spec.to_dict(),
        }
        try:
            created = await self._api.request(
                "POST", _path(round_api.KIND, training.namespace), document
            )
        except errors.AlreadyExists as error:
            existing = await self.get_round(training.namespace, record.name, training.uid)
            if existing is None:
                raise _name_taken_error(document) from error
            raise errors.Conflict(f"{record.name} has begun already") from error
        stored = FederatedRound.from_object(created).model_copy(update={"status": record.status})
        return await self.put_round_status(training.namespace, stored)

    async def put_round_status(self, namespace: str, record: FederatedRound) -> FederatedRound:
        """Write the status of the FederatedRound and return it as stored. Raises Conflict if the
        FederatedRound has changed since it was read."""
        document = {
            "apiVersion": API_VERSION,
            "kind": round_api.KIND,
            "metadata": {
                "name": record.name,
                "namespace": namespace,
                "uid": record.uid,
                "resourceVersion": record.resource_version,
            },
            "spec": record.spec.to_dict(),
            "status": record.status.to_dict(),
        }
        path = _path(round_api.KIND, namespace, record.name)
        written = await self._put_status(path, document)
        version = written["metadata"]["resourceVersion"]
        return record.model_copy(update={"resource_version": version})

    async def put_training_status(self, read: Object, status: Object) -> Object:
        """Write the training's status and return the training as stored. Raises Conflict if the
        stored training is newer than `read`."""
        return await self.put_status(training_api.KIND, read, status)

    async def put_status(self, kind: str, read: Object, status: Object) -> Object:
        """Write the status of an object and return the object as stored. Raises Conflict if the
        stored object is newer than `read`, or is gone."""
        path = _path(kind, read["metadata"]["namespace"], read["metadata"]["name"])
        return await self._put_status(path, {**read, "status": status})

    async def _put_status(self, path: str, document: Object) -> Object:
        try:
            return await self._api.request("PUT", f"{path}/status", document)
        except errors.Gone as error:
            raise errors.Conflict(str(error)) from error

    async def create(self, document: Object, owner: str) -> bool:
        """Create a Kubernetes object. Returns False if the owner has an object of this name
        already. Raises NameTaken if another object blocks the name, and Refused if the API server
        refuses the object.

        owner: the uid of the object's controller.
        """
        kind, meta = document["kind"], document["metadata"]
        path = _path(kind, meta["namespace"])
        try:
            created = await self._post_with_quota_retry(path, document)
        except errors.AlreadyExists as error:
            existing = await self._api.request("GET", _path(kind, meta["namespace"], meta["name"]))
            if "ownerReferences" in meta:
                ours = is_owned(existing, owner)
            else:
                # A PersistentVolumeClaim outlives its training, and the next training of that name
                # uses the claim again.
                ours = training_label(existing) == training_label(document)
            if not ours:
                raise _name_taken_error(document) from error
            if "deletionTimestamp" in existing["metadata"]:
                message = f"{kind} {meta['name']!r} is being deleted"
                raise errors.NameTaken(
                    f"{message}; the operator creates it again afterwards"
                ) from error
            if kind == "Job" and _lookup_labels(existing) != _lookup_labels(document):
                message = f"the labels of Job {meta['name']!r} were changed, so it is not found"
                raise errors.NameTaken(
                    f"{message}; delete it, and the operator creates it again"
                ) from error
            return False
        if kind == "Job":
            self._last_created[path] = int(created["metadata"]["resourceVersion"]), time.monotonic()
        return True

    async def _post_with_quota_retry(self, path: str, document: Object) -> Object:
        """POST an object that a quota may count; if the quota changes meanwhile, the API server
        answers with a Conflict.

        After a Conflict the POST is repeated once. If the second POST fails too, only this object
        is refused and has to wait.
        """
        try:
            return await self._api.request("POST", path, document)
        except errors.Conflict:
            pass
        try:
            return await self._api.request("POST", path, document)
        except errors.Conflict as error:
            raise errors.Refused(str(error)) from error

    async def delete_job(self, namespace: str, name: str, uid: str) -> None:
        """Delete the Job with its pods. A Job that is gone, or has another uid by now, is no
        error."""
        await self._delete(_path("Job", namespace, name), uid)

    async def delete_round(self, namespace: str, name: str, uid: str) -> None:
        """Delete the FederatedRound. A FederatedRound that is gone, or has another uid by now, is
        no error."""
        await self._delete(_path(round_api.KIND, namespace, name), uid)

    async def _delete(self, path: str, uid: str) -> None:
        body = {
            "apiVersion": "v1",
            "kind": "DeleteOptions",
            "propagationPolicy": "Background",
            "preconditions": {"uid": uid},
        }
        try:
            await self._api.request("DELETE", path, body)
        except (errors.Gone, errors.Conflict):
            return

    async def post_event(self, event: Object) -> None:
        path = f"/api/v1/namespaces/{event['metadata']['namespace']}/events"
        await self._api.request("POST", path, event)

    async def has_crds(self) -> bool:
        """Whether the API server serves FederatedTraining and FederatedRound."""
        try:
            response = await self._api.request("GET", f"/apis/{GROUP}/{VERSION}")
        except errors.Gone:
            return False
        served = {resource["name"] for resource in response.get("resources") or []}
        return {training_api.PLURAL, round_api.PLURAL} <= served


def is_owned(document: Mapping[str, Any], owner: str) -> bool:
    """Whether the controller of the object has the uid `owner`."""
    references = document["metadata"].get("ownerReferences") or []
    return any(r.get("controller") and r.get("uid") == owner for r in references)


def training_label(document: Mapping[str, Any]) -> str | None:
    """The name of the training to which the object belongs, from the object's label."""
    label: str | None = (document["metadata"].get("labels") or {}).get(TRAINING_LABEL)
    return label


def _training_selector(training: str) -> str:
    """The label selector that matches all objects of the training."""
    return f"{TRAINING_LABEL}={training}"


def _lookup_labels(job: Mapping[str, Any]) -> tuple[str | None, AttemptKey | None]:
    """The training and the task that a Job's labels name; the operator finds the Job by these
    labels."""
    return training_label(job), attempt_key(job)


def _path(kind: str, namespace: str, name: str = "") -> str:
    prefix, plural = _COLLECTIONS[kind]
    path = f"{prefix}/namespaces/{namespace}/{plural}"
    return f"{path}/{name}" if name else path


def _name_taken_error(document: Mapping[str, Any]) -> errors.NameTaken:
    kind, meta = document["kind"], document["metadata"]
    remedy = "delete it"
    if kind == "PersistentVolumeClaim":
        # Do not advise the user to delete a claim, which may hold the only copy of a model.
        remedy = "to use it as the exchange, name it in spec.exchange.claimName"
    message = f"{kind} {meta['name']!r} exists and belongs to somebody else; {remedy}, or give"
    return errors.NameTaken(f"{message} the training another name")
