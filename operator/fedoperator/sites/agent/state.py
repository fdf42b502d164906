"""What the agent works with, and the little that it remembers about each task."""

import time
from collections import defaultdict
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from dataclasses import dataclass, field

from fedoperator.api.consent_status import Blocker
from fedoperator.common import escape
from fedoperator.protocol.listing import CLOSED_PREFIX, OfferedTask
from fedoperator.protocol.notices import TrainingNotice
from fedoperator.protocol.offers import Offer, Progress
from fedoperator.resources.task_result import SITE_DISK_FAILED
from fedoperator.rounds.observed import Problem
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.audit_recorder import AuditRecorder
from fedoperator.sites.agent.check.checks import Checks
from fedoperator.sites.agent.consent.base import ConsentStore
from fedoperator.sites.agent.ledger.copies import LedgerCopies
from fedoperator.sites.agent.models import base_models, unfinished_downloads
from fedoperator.sites.agent.pending_requests import PendingRequests
from fedoperator.sites.agent.results.keeper import ResultKeeper
from fedoperator.sites.agent.runner.base import Runner
from fedoperator.sites.agent.task_notes import TaskNotes
from fedoperator.sites.agent.terminal import Terminal
from fedoperator.sites.agent.transfers import Transfers
from fedoperator.sites.agent.transport.client import GatewayClient
from fedoperator.sites.agent.unsent.data_files import Scan
from fedoperator.sites.agent.unsent.origins import Origin, Worker
from fedoperator.sites.records import base_cache, storage
from fedoperator.sites.records.restores import Tokens
from fedtrain.contract import ProgressRecord


@dataclass(slots=True, kw_only=True)
class ProbeRun:
    """How far a probe has got; see `readiness`. Times are in monotonic seconds.

    Args:
        terms: The task and the consent for which all this holds.
        passed: None until its current run has ended.
        failure: What the owner is told about the last run that ended.
    """

    terms: object
    has_started: bool = False
    running_since: float = field(default_factory=time.monotonic)
    passed: bool | None = None
    failure: list[Blocker] = field(default_factory=list)
    failures: int = 0
    retry_at: float = 0.0


@dataclass(slots=True, kw_only=True)
class TaskRecord:
    """What the agent remembers about a listed task. Losing it in a restart costs only time.

    Args:
        reported, problem, setback: As in `TaskState`.
        reported_at: When the gateway last confirmed `reported`, in monotonic seconds.
        unrecorded: Why the audit log or the consent cannot be written, so that the output waits.
        finishing: The name of the earlier model that the task last began to finish.
        has_fetched: Whether this process has downloaded the task's model or update set.
        repeated: The uid of the workload that was discarded because its output was gone.
        progress_at: When the task's record of progress was last due, in monotonic seconds.
        line_at: When the last line about its progress was printed, or it first had a record.
        is_long: Whether it has run long enough for such a line.
        scan: The comparison of a recipe's files for which its start or upload waits.
        scans_upload: Whether that is the one for its upload.
        last_read: Its last record and when that was new, by whether it is the owner's.
    """

    reported: Progress | None = None
    reported_at: float = 0.0
    problem: Problem | None = None
    setback: str = ""
    unrecorded: Problem | None = None
    finishing: str = ""
    has_fetched: bool = False
    repeated: str | None = None
    progress_at: float | None = None
    line_at: float | None = None
    is_long: bool = False
    probe: ProbeRun | None = None
    scan: Future[Scan] | None = None
    scans_upload: bool = False
    last_read: dict[bool, tuple[ProgressRecord, float]] = field(default_factory=dict)


@dataclass(slots=True, kw_only=True)
class Agent:
    """The agent of one site, which `loop.run` drives.

    Args:
        on_key_refused: Called if the gateway rejects the key; returns a message to print, if any.
        is_local: Whether the agent runs without Kubernetes.
        gpus: How many GPUs this machine had at the last count, if it had any at the start.
        cursor: Identifies the last list of offers, so that the gateway can wait for a change.
        tasks: That list. Until it arrives, the agent only stops tasks that have lost their consent.
        early: The requests of the participants that have no task, by offer id.
        probes: The tasks that the site may run to answer them, by their own ids.
        trainings: The gateway's notices by training uid; None if it sends none, as older ones do.
        has_all_notices: Whether the last list had notices, and none of them was rejected.
        rosters: The unchecked rosters that the gateway has sent, by training uid.
        closed: The names, by uid, of the listed trainings whose sums the site no longer opens.
        blocked_terms: What each consent allowed and gave at the last poll, by blocked training.
        is_cut_off: Whether the last request for offers has failed, or is long overdue.
        polled_at: When that request began, in monotonic seconds.
        undelivered: By training uid and consent, the rounds that lack its update, and why.
        records: By offer id, like `tasks` and `early`.
        duplicate_error: The gateway's message that the site has another agent, if it does.
        resident: The uids of the trainings whose scripts may stay running between tasks.
        takes_progress: As in the `Listing`.
        verified: (training uid, base model digest) → the file stats when that digest last matched.
        checks: The owner's trials, which run and clean up tasks of their own.
        origins: What `unsent_guard` knows about each participant's work, once it has read that.
        swept_at: When the agent started or last looked for unused files, in monotonic seconds.
        shown_at: When it last read the progress of its tasks for the owner.
        written_at: When it last wrote that to each FederatedConsent, if that is recent.
    """

    folder: RunDir
    runner: Runner
    client: GatewayClient
    consents: ConsentStore
    terminal: Terminal
    requests: PendingRequests
    on_key_refused: Callable[[], str] = str
    is_local: bool = False
    gpus: int | None = None
    cursor: str = ""
    tasks: dict[str, OfferedTask] | None = None
    early: dict[str, OfferedTask] = field(default_factory=dict)
    probes: dict[str, OfferedTask] = field(default_factory=dict)
    trainings: Mapping[str, TrainingNotice] | None = None
    has_all_notices: bool = False
    rosters: dict[str, str] = field(default_factory=dict)
    closed: dict[str, str] = field(default_factory=dict)
    blocked_terms: dict[str, dict[str, object]] = field(default_factory=dict)
    is_cut_off: bool = False
    polled_at: float = field(default_factory=time.monotonic)
    undelivered: dict[tuple[str, str], dict[int, str]] = field(default_factory=dict)
    records: dict[str, TaskRecord] = field(default_factory=lambda: defaultdict(TaskRecord))
    duplicate_error: str = ""
    resident: frozenset[str] = frozenset()
    takes_progress: bool = False
    verified: dict[tuple[str, str | None], base_cache.FileStats] = field(default_factory=dict)
    checks: Checks = field(default_factory=Checks)
    origins: dict[Worker, Origin] | None = None
    swept_at: float = field(default_factory=time.monotonic)
    shown_at: float | None = None
    written_at: dict[str, float] = field(default_factory=dict)
    transfers: Transfers = field(init=False)
    results: ResultKeeper = field(init=False)
    recorder: AuditRecorder = field(init=False)
    copies: LedgerCopies = field(init=False)
    tokens: Tokens = field(init=False)

    def __post_init__(self) -> None:
        self.transfers = Transfers(self.client)
        self.tokens = Tokens(self.folder.root)
        self.results = ResultKeeper(
            folder=self.folder,
            client=self.client,
            requests=self.requests,
            read_consents=self.consents.read_all,
            log=self.terminal.log,
            is_local=self.is_local,
        )
        self.recorder = AuditRecorder(
            self.folder, self.consents, self.terminal.log, self.renew_token
        )
        notes = TaskNotes(self.folder.root, self.results, self.log)
        self.copies = LedgerCopies(self.folder, notes.collect, self.log, self.runner.has_processes)
        try:
            self.client.use_tokens([self.tokens.identify()])
        except OSError as error:  # the comparison with the gateway's tokens tries again
            self.log(f"cannot read the id of this folder: {error}")

    def log(self, text: str) -> None:
        self.terminal.log(escape.line(text))

    def renew_token(self) -> Problem | None:
        """Draw the token for something that a restore must not undo, or return why that fails."""
        try:
            self.tokens.renew()
            if self.tasks is not None:  # until then, it may be a second agent in a copied folder
                self.send_tokens()
        except OSError as error:
            return Problem(reason=SITE_DISK_FAILED, message=f"cannot store a token: {error}")
        return None

    def send_tokens(self) -> None:
        """Have all later requests carry the latest tokens. Raises OSError."""
        closed = [f"{CLOSED_PREFIX}{uid}" for uid in self.closed]
        self.client.use_tokens([self.tokens.identify(), *closed, *self.tokens.list_latest()])

    def list_open_offers(self) -> list[Offer]:
        """The gateway also lists finished tasks, but their files are no longer needed."""
        listed = (*(self.tasks or {}).values(), *self.probes.values())
        return [one.offer for one in listed if one.offer and not one.is_finished]

    def remove_unneeded(self) -> None:
        tasks, started = (self.tasks or {}).items(), self.runner.statuses()
        unreadable = [n for n, one in tasks if one.invalid and not one.is_finished and n in started]
        offers = self.list_open_offers() + self.checks.offers
        resumable = unfinished_downloads.list_resumable(self.folder)
        storage.remove_unneeded(self.folder, offers, resumable, unreadable)
        base_models.remove_abandoned(self.folder, offers)
