"""One trial, from the owner's request to the report.

`Trial._run` is a generator that the agent advances once in each poll. It yields what the trial is
doing or waiting for, so that it reads from top to bottom and never blocks the agent.
"""

import json
import shutil
import time
import uuid
from collections.abc import Callable, Generator
from concurrent.futures import Future
from dataclasses import dataclass, replace

from fedoperator.api.base import parse_duration
from fedoperator.api.consent import CheckRequest, ConsentSpec
from fedoperator.api.consent_status import CheckReport
from fedoperator.common import escape
from fedoperator.common.formatting import format_duration, truncate
from fedoperator.kube import errors
from fedoperator.protocol import filler
from fedoperator.protocol.listing import OfferedTask
from fedoperator.protocol.offers import InvalidOffer, Offer
from fedoperator.resources.task_result import SITE_DISK_FAILED
from fedoperator.rounds.observed import Failure, Problem, WorkloadState, WorkloadStatus
from fedoperator.runtime import status_file
from fedoperator.runtime.local_commands import NO_IMAGE, TRIAL_SCRATCH
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.check import line
from fedoperator.sites.agent.check.stand_in import StandIn
from fedoperator.sites.agent.consent.base import ConsentStore, check_base_copy
from fedoperator.sites.agent.models import download
from fedoperator.sites.agent.pending_requests import PendingRequests
from fedoperator.sites.agent.runner.base import Runner, needs_new_job
from fedoperator.sites.agent.transfers import classify_error
from fedoperator.sites.agent.transport.client import GatewayClient
from fedoperator.sites.agent.transport.errors import GatewayError, RequestCancelled
from fedoperator.sites.records import base_cache, storage
from fedoperator.sites.records.audit import log
from fedoperator.sites.records.consent import blockers, network_text, recipe_command
from fedoperator.sites.records.consent.coverage import Consent
from fedoperator.sites.records.trial import files, findings
from fedtrain.common import file_status
from fedtrain.common.sizes import format_bytes
from fedtrain.contract import DATA_ENV, ModelRef, Role

type Steps[T] = Generator[str, None, T]
"""Yields what a trial is doing until it returns a result."""

_REQUEST_SECONDS = 20.0  # for measuring the line, and for sharing the outcome
_ADMISSION_SECONDS = 30.0  # the allowlist is written a moment after the request
_MIN_PATIENCE = 60  # seconds of waiting for an offer or a pod, however short the time limit
_MAX_MESSAGE = 2000


class TrialFailed(Exception):
    """The trial has found a problem. It is `inconclusive` if that says nothing about the site."""

    def __init__(self, reason: str, message: str, *, inconclusive: bool = False) -> None:
        super().__init__(message)
        self.reason = reason
        self.inconclusive = inconclusive


@dataclass(frozen=True, slots=True, kw_only=True)
class Candidate:
    """The task that a trial imitates. It is `live` until the coordinator withdraws it. `role` is
    EVALUATE if the participant has only been asked to evaluate, and otherwise TRAIN."""

    task: OfferedTask
    offer: Offer
    role: Role
    live: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Tools:
    """The parts of the agent that trials use.

    Args:
        provide_base: Advances the download of a task's base model, and returns whether that is
            ready, or why it failed.
    """

    folder: RunDir
    runner: Runner
    client: GatewayClient
    consents: ConsentStore
    requests: PendingRequests
    provide_base: Callable[[Offer, OfferedTask | None], bool | Problem]


class Trial:
    """Tries the training of the consent `name`. `find_task` returns a task that `request` covers.

    Attributes:
        report: What the trial is doing, or how it has ended.
        offers: The trial's own tasks, whose files and workloads the agent must leave alone.
        stop_reason: Set it to end the trial early.
    """

    def __init__(
        self,
        name: str,
        request: CheckRequest,
        tools: Tools,
        find_task: Callable[[], Candidate | None],
    ) -> None:
        self.request = request
        self.report = CheckReport(id=request.id)
        self.offers: list[Offer] = []
        self.stop_reason = ""
        self._name = name
        self._tools = tools
        self._find_task = find_task
        self._seconds = max(1, int(parse_duration(request.time_limit).total_seconds()))
        self._stand_in = StandIn(uid=str(uuid.uuid4()), seconds=self._seconds)
        self._patience = max(self._seconds, _MIN_PATIENCE)
        self._findings: list[str] = []
        self._details: list[str] = []
        self._has_global_model = False
        self._has_unknown_labels: bool | None = None
        self._speed: findings.LineSpeed | None = None
        self._need: findings.DiskNeed | None = None
        self._steps = self._run()

    def advance(self) -> CheckReport | None:
        """Take the next step of a running trial, and return its report if that was the last."""
        try:
            activity = _format_message(next(self._steps))
        except StopIteration as end:
            report: CheckReport = end.value
            self.report = report
            return report
        self.report = CheckReport(id=self.request.id, state="Running", message=activity)
        return None

    def _run(self) -> Steps[CheckReport]:
        failure: TrialFailed | None = None
        read_network = self._tools.consents.check_network()
        try:
            yield from self._try_training()
        except TrialFailed as error:
            failure = error
        except (OSError, ValueError) as error:
            problem = classify_error(error)
            failure = TrialFailed(problem.reason, problem.message)
        yield from self._clean_up()
        if read_network is not None:
            while (network := read_network()) is None and not self.stop_reason:
                yield "checking whether NetworkPolicies are enforced"
            if network is not None:
                self._findings.append(f"Network: {network_text.describe(network)}")
        if self._need is not None:
            self._findings.append(f"Disk: {self._need.describe()}")
        if self._speed is not None:
            update = 0 if self._need is None else self._need.update
            self._findings.append(findings.describe_line(self._speed, update))
        report = yield from self._report(failure)
        return report.replace(has_unknown_labels=self._has_unknown_labels)

    def _try_training(self) -> Steps[None]:
        folder, give = self._tools.folder, self.request.give
        files.details_file(folder, self._name).unlink(missing_ok=True)
        found = yield from self._wait_for_task()
        offer, has_copy = found.offer, give.base is not None or give.base_folder is not None
        if message := next(recipe_command.check_answers(offer.trainer, give), None):
            raise TrialFailed("NotARecipe", message)
        if not has_copy and any(check_base_copy(offer)):
            message = "the training has a base model; name the site's copy with --base"
            raise TrialFailed("BaseModelMissing", message)
        self._record(outcome="Started", maxFillerBytes=filler.MAX_TOTAL_BYTES)
        # The filler goes first, so that neither its size nor its timing can depend on the data.
        self._speed = yield from self._measure_line()
        base = None if has_copy else offer.base
        is_cached = base is None or file_status.exists(
            folder.root / base_cache.subpath(base.digest)
        )
        model_size = sum(found.task.files.values()) if _has_global_model(found) else 0
        self._check_disk(base=0 if base is None or is_cached else base.size, model=model_size)
        if base is not None:
            yield from self._wait_for_base(offer)
        task, model_size = yield from self._obtain_model(self._find_task() or found)
        self._check_disk(model=model_size)
        notes = yield from self._run_task(task, "running the script on your data")
        scratch = files.measure_folder(storage.training_folder(folder, task) / TRIAL_SCRATCH)
        # A task that was stopped has no update yet, which is at most about as large as the model.
        update = notes.update or (model_size if task.task.role is Role.TRAIN else 0)
        self._check_disk(model=model_size, update=update, scratch=scratch)
        if task.task.role is Role.EVALUATE:
            self._findings.append("Not tried: training, because the site is only asked to evaluate")
        for message in blockers.list_lines(self._tools.consents.check_site(offer, give)):
            self._findings.append(f"To do: {message}")

    def _wait_for_task(self) -> Steps[Candidate]:
        started = time.monotonic()
        while (found := self._find_task()) is None:
            self._give_up_after(started, "NoOffer", "the coordinator has offered no such task")
            yield from self._pause("waiting for the coordinator to offer a task")
        return found

    def _measure_line(self) -> Steps[findings.LineSpeed]:
        client, started = self._tools.client.fork(), time.monotonic()
        future = self._watch(client.run_in_thread(lambda: line.measure_line(client)))
        try:
            while not future.done():
                if time.monotonic() - started > _REQUEST_SECONDS:
                    return findings.LineSpeed(error=f"no result within {_REQUEST_SECONDS:.0f} s")
                yield from self._pause("measuring the line with filler")
            return future.result()
        finally:
            client.cancel()

    def _wait_for_base(self, offer: Offer) -> Steps[None]:
        """Download the base model as a task would, so that the training finds it in the cache."""
        assert offer.base is not None
        offered_at = time.monotonic()
        while True:
            found = self._find_task()
            task = found.task if found is not None and found.live else None
            state = self._tools.provide_base(offer if found is None else found.offer, task)
            if isinstance(state, Problem):
                raise TrialFailed(state.reason, state.message)
            if state:
                return
            if task is not None:
                offered_at = time.monotonic()
                yield from self._pause(f"getting the base model ({format_bytes(offer.base.size)})")
            else:
                why = "the coordinator has offered no task with which to download the base model"
                self._give_up_after(offered_at, "NoOffer", why)
                yield from self._pause("waiting for the next offer, to get the base model")

    def _obtain_model(self, found: Candidate) -> Steps[tuple[Offer, int]]:
        """Download the global model or else make one, and return the task for it and its size."""
        while _has_global_model(found):
            assert found.offer.task.model is not None
            task = self._make_task(found, found.offer.task.model)
            if (yield from self._download_model(found, task)):
                self._has_global_model = True
                return task, sum(found.task.files.values())
            found = self._find_task() or replace(found, live=False)
        why = "the coordinator withdrew its offer"
        if found.offer.is_early:
            why = "the site gets the global model only with a task"
        elif found.offer.task.role is Role.INIT:
            why = "there is no global model yet"
        init = self._stand_in.make_init(found.offer)
        yield from self._run_task(init, "making an initial model")
        self._findings.append(f"Shapes: not compared, because {why}")
        model, size = files.read_initial_model(self._tools.folder, init)
        return self._make_task(found, model), size

    def _make_task(self, found: Candidate, model: ModelRef) -> Offer:
        # Only an offer to train says how to seal the update.
        signs = found.offer.task.role is Role.TRAIN
        signs = signs and self._tools.consents.can_sign(found.offer, self.request.give)
        task = self._stand_in.make_task(found.offer, found.role, model, signs=signs)
        untried = "Not tried: signing and masking the update"
        if found.offer.task.roster is not None and not signs and untried not in self._findings:
            self._findings.append(untried)
        return task

    def _download_model(self, found: Candidate, task: Offer) -> Steps[bool]:
        """Download the offer's model for `task`, and return False if the offer is withdrawn."""
        folder, client, sizes = self._tools.folder, self._tools.client.fork(), found.task.files
        staged, model = storage.staging_folder(folder, task), task.task.model
        assert model is not None
        self._adopt(task)

        def fetch() -> None:
            route = "offers", found.offer.id, "model"
            download.fetch_model(client, route, sizes, staged, model.digest)

        future = self._watch(client.run_in_thread(fetch))
        try:
            while not future.done():
                now = self._find_task()
                if now is None or not now.live or now.offer.id != found.offer.id:
                    return False
                size = format_bytes(sum(sizes.values()))
                yield from self._pause(f"downloading the global model ({size})")
            future.result()
        except (GatewayError, InvalidOffer) as error:
            if getattr(error, "status", None) != 410:
                raise TrialFailed(error.reason, str(error)) from error
            yield from self._pause("waiting for the next offer")
            return False
        finally:
            client.cancel()
        files.forget_accepted_updates(staged)
        storage.replace_model(folder, task, staged)
        return True

    def _check_disk(self, **sizes: int) -> None:
        folder = self._tools.folder
        own = {storage.training_folder(folder, offer) for offer in self.offers}
        free = shutil.disk_usage(folder.exchange).free + sum(map(files.measure_folder, own))
        self._need = need = findings.DiskNeed(free=free, **sizes)
        if need.total > free:
            self._need = None  # the message has the same figures
            remedy = "make room in the agent's folder, or enlarge its volume"
            raise TrialFailed(SITE_DISK_FAILED, f"{need.describe()}; {remedy}")

    def _run_task(self, task: Offer, activity: str) -> Steps[files.Notes]:
        """Run a task to its end, or to the time limit if it has made steps by then."""
        if changes := self._tools.consents.find_changed_scripts(self.request):
            message = f"{'; '.join(blockers.list_lines(changes))}; run the trial again"
            raise TrialFailed("ScriptChanged", message, inconclusive=True)
        self._adopt(task)
        yield from self._start(task)
        status, seconds = yield from self._wait_for_end(task, activity)
        notes = files.read_notes(self._tools.folder, task)
        self._details += notes.data
        if notes.facts is not None:
            self._has_unknown_labels = any(one.unknown_labels for one in notes.facts)
        spec = ConsentSpec(allow=self.request.allow, give=self.request.give)
        person, private = recipe_command.find_person(spec), task.task.budget is not None
        self._findings += findings.describe_records(
            notes.facts or [],
            person,
            private=private,
            shares_noise=task.task.shared_noise is not None,
        )
        if status.state is WorkloadState.FAILED:
            # fedtrain's own errors need no traceback.
            if notes.tail and status.failure not in (Failure.CONTRACT, Failure.DATA):
                self._details += ["The script's last output:", *(f"  {one}" for one in notes.tail)]
            raise _explain_failure(status.problem)
        if not status.finished and not notes.steps:
            message = f"the script made no step within {self.request.time_limit}"
            raise TrialFailed("TimeLimit", f"{message}; raise --time-limit", inconclusive=True)
        if self._has_global_model:  # the script has loaded it, or it would have made no step
            self._findings.append("Shapes: the same as in the global model")
        if task.task.role is not Role.INIT:
            self._findings += findings.describe_task(notes, seconds, has_finished=status.finished)
        if not status.finished:
            self._findings.append("Not tried: the end of the round, and writing the update")
        return notes

    def _adopt(self, task: Offer) -> None:
        self.offers.append(task)
        files.prepare(self._tools.folder, task)

    def _start(self, task: Offer) -> Steps[None]:
        consent = Consent(name=self._name, spec=ConsentSpec(give=self.request.give))
        started = time.monotonic()
        while True:
            try:
                return self._tools.runner.start(task, consent)
            except errors.ClusterError as error:
                if time.monotonic() - started > _ADMISSION_SECONDS:
                    raise TrialFailed("JobRefused", str(error)) from error
            yield from self._pause("waiting for the API server to admit the Job")

    def _wait_for_end(self, task: Offer, activity: str) -> Steps[tuple[WorkloadStatus, float]]:
        """Wait for a task's end or time limit, and return its status and how long it has run."""
        since, was_listed, has_started = time.monotonic(), False, False
        while True:
            status = self._tools.runner.statuses().get(task.id)
            if status is not None and needs_new_job(status):
                while task.id in self._tools.runner.statuses():
                    yield from self._pause("starting the task again for its volume")
                yield from self._start(task)
                return (yield from self._wait_for_end(task, activity))
            if status is None and was_listed:
                raise TrialFailed("JobDeleted", "the trial's Job was deleted", inconclusive=True)
            was_listed = status is not None
            if status is not None and status.state is WorkloadState.READY and not has_started:
                since, has_started = time.monotonic(), True
            seconds = time.monotonic() - since
            if status is not None and (
                status.finished or (has_started and seconds > self._seconds)
            ):
                return status, seconds
            problem = None if status is None or has_started else status.problem
            if problem is not None and seconds > self._patience:
                raise TrialFailed(problem.reason, problem.message)
            if not has_started and problem is None:
                self._give_up_after(since, "NotStarted", "other work has kept the task waiting")
            waiting = "" if problem is None else f"waiting: {problem.reason}: {problem.message}"
            yield from self._pause(waiting or (activity if has_started else "starting the script"))

    def _clean_up(self) -> Steps[None]:
        runner = self._tools.runner
        ids = {offer.id for offer in self.offers}
        while left := [status for name, status in runner.statuses().items() if name in ids]:
            try:
                for status in left:
                    runner.stop(status)
            except errors.ClusterError as error:
                yield f"waiting for the cluster's API server: {error}"
            else:
                if ids & runner.statuses().keys():
                    yield "deleting the trial's files"
        for offer in self.offers:
            files.remove(self._tools.folder, offer)

    def _report(self, failure: TrialFailed | None) -> Steps[CheckReport]:
        is_conclusive = failure is None or not failure.inconclusive
        state = "Passed" if failure is None else "Failed" if is_conclusive else "Stopped"
        shares = self.request.share and is_conclusive and not self.stop_reason
        reason, path = None if failure is None else failure.reason, None
        try:
            self._record(outcome=state, reason=reason, shared=shares)
            if self._details:
                path = files.details_file(self._tools.folder, self._name)
                files.write_details(path, self._details)
        except OSError as error:
            shares, path = False, None
            self._findings.append(f"Log: the outcome or its details cannot be written: {error}")
        told = (
            (yield from self._share(passed=failure is None)) if shares else "not told the outcome"
        )
        lines = [*self._findings, f"Coordinator: {told}"]
        return CheckReport.model_validate(
            {
                "id": self.request.id,
                "state": state,
                "reason": reason,
                "message": None if failure is None else _format_message(str(failure)),
                "findings": [_format_message(text) for text in lines],
                "details": None if path is None else str(path),
            }
        )

    def _share(self, *, passed: bool) -> Steps[str]:
        client, started = self._tools.client.fork(), time.monotonic()
        body, uid = json.dumps({"passed": passed}).encode(), self.request.allow.training
        future = self._watch(client.start_write("trainings", uid, "check", body=body))
        while not future.done():
            if time.monotonic() - started > _REQUEST_SECONDS:
                client.cancel()
            yield "telling the coordinator the outcome"
        try:
            future.result()
        except (GatewayError, RequestCancelled) as error:
            return f"has not confirmed the outcome: {str(error) or 'no response'}"
        return f"told only that the trial {'passed' if passed else 'failed'}"

    def _record(self, **fields: object) -> None:
        """Append to the site's log. Raises OSError."""
        training, _, participant = self._name.partition(".")
        allow, give = self.request.allow, self.request.give
        entry = {"training": training, "uid": allow.training, "participant": participant}
        folder = give.env.get(DATA_ENV) or allow.env.get(DATA_ENV)
        ran = {
            "image": None if allow.image == NO_IMAGE else allow.image,
            "command": recipe_command.list_words(allow, give),
            "scripts": allow.scripts,
            "data": folder if give.data is None else give.data.claim_name,
            "give": give.model_dump(
                mode="json", by_alias=True, exclude_none=True, exclude={"env", "trainer"}
            ),
        }
        log.append(self._tools.folder.root, "trial", {**entry, **ran, **fields})

    def _watch[T](self, future: Future[T]) -> Future[T]:
        """Wake the agent when a request ends; the trial reads the outcome itself."""
        self._tools.requests.add(
            f"trial {self._stand_in.uid}", future, lambda _: None, lambda _: None
        )
        return future

    def _pause(self, activity: str) -> Steps[None]:
        yield activity
        if self.stop_reason:
            raise TrialFailed("Withdrawn", self.stop_reason, inconclusive=True)

    def _give_up_after(self, since: float, reason: str, what: str) -> None:
        if time.monotonic() - since > self._patience:
            message = f"{what} for {format_duration(self._patience)}; try again later"
            raise TrialFailed(reason, message, inconclusive=True)


def _format_message(text: str) -> str:
    return truncate(escape.line(text.replace("\N{NO-BREAK SPACE}", " ")), _MAX_MESSAGE)


def _has_global_model(found: Candidate) -> bool:
    return found.live and found.offer.task.model is not None


def _explain_failure(problem: Problem | None) -> TrialFailed:
    if problem is None:
        return TrialFailed("ScriptFailed", "the script failed without a message")
    message = status_file.omit_log_path(problem.message)  # the log is deleted with the trial
    if problem.reason in ("ExchangeFull", SITE_DISK_FAILED):  # the site's own disk
        return TrialFailed(SITE_DISK_FAILED, f"{message}; make room in the agent's folder")
    return TrialFailed(problem.reason, message)
