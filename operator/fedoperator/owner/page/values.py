"""What the owner's page shows. A field called `quotes` may hold a record or a script's output, so
it is collected and rendered only for the live page."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime

from fedoperator.api.consent import DEFAULT_LEDGER
from fedoperator.api.consent_permissions import Permissions
from fedoperator.api.consent_status import MissingTraining, RequestContext, SiteActivity
from fedoperator.api.guarantee import Exposure
from fedoperator.report.html.forms import RequestForm
from fedoperator.sites.records.audit.uploads import Uploads
from fedoperator.sites.records.consent.change import Change
from fedoperator.sites.records.consent.layout import Row
from fedoperator.sites.records.consent.overview import Overview
from fedoperator.verdicts.fine_tuned import OwnScores
from fedoperator.verdicts.guarantee import Guarantee
from fedoperator.verdicts.main_metric import Criterion


@dataclass(frozen=True, slots=True, kw_only=True)
class Trial:
    """The last trial of a request.

    Args:
        state: Running, Passed, Failed or Stopped; Outdated if the request has changed since, or
            Edited if the owner's settings have.
        when: Its time and data, if the log is known.
        message: What it is doing or why it has failed. Like `quotes`, it may quote a record.
    """

    state: str
    when: str = ""
    findings: Sequence[Row] = ()
    message: str = ""
    quotes: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class RosterReview:
    """What the owner reads before accepting a roster. With a `refusal`, all else is empty, so that
    nobody reads out the fingerprint of a roster that lacks their key.

    Args:
        name: The site's own name in it, which the owner reads out with the fingerprint.
        others: The members who must each confirm their name and the same fingerprint.
        holders, minimum, colluders: Those of the `Roster`, which `terms` explains in full.
        changes: How it differs from the roster that the site has accepted before.
    """

    refusal: str = ""
    fingerprint: str = ""
    name: str = ""
    others: Sequence[str] = ()
    holders: Sequence[str] = ()
    minimum: int = 0
    colluders: int | None = None
    terms: Sequence[str] = ()
    changes: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Need:
    """The `epsilon` that a ledger must allow for a request, and its present `limit`."""

    ledger: str
    epsilon: float
    delta: float
    limit: float | None

    @property
    def is_higher(self) -> bool:
        return self.limit is not None and self.epsilon > self.limit


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """A training that the site does not run, although the coordinator asks for it.

    Args:
        answer: The owner's answer so far, as `fedtrain describe` words it.
        is_allowed: Whether the consent covers the request, so that something else holds it back.
        rows: The terms, as `fedtrain consent` shows them.
        is_recipe: Whether the command is one of fedtrain's own recipes.
        metrics: The names of those that may leave, or None for all.
        ledger: The name of the ledger in which it would count.
        blockers: Why the training cannot run even with consent.
        comparison: The headline of the `changes`, or nothing for a first request.
        kept: Which settings come from an earlier consent.
        is_unsaved: Whether the settings are those of a trial or of the form, not of a consent.
        need: The limit, if the owner has yet to set or raise it.
        missing: An earlier training that the ledger lacks.
        needs_exemption: Whether the limit holds it back because it has no budget.
    """

    form: RequestForm
    answer: str
    is_refused: bool
    is_allowed: bool
    has_data: bool
    allow: Permissions
    context: RequestContext
    rows: Sequence[Row]
    is_recipe: bool = False
    metrics: Sequence[str] | None = None
    ledger: str = DEFAULT_LEDGER
    blockers: Sequence[str] = ()
    warnings: Sequence[str] = ()
    comparison: str = ""
    changes: Sequence[Change] = ()
    kept: str = ""
    overview: Overview
    is_unsaved: bool = False
    has_ended: bool = False
    roster: RosterReview | None = None
    need: Need | None = None
    missing: MissingTraining | None = None
    needs_exemption: bool = False
    trial: Trial | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Running:
    """A training that the owner allows, and that has not ended.

    Args:
        round: That of the site's last task, or None if the log is unknown.
        activity: The log's last entry about it.
        progress: How far its running tasks are.
        quotes: Why tasks have failed.
    """

    form: RequestForm
    allow: Permissions
    context: RequestContext
    data: str
    sent: str
    round: int | None = None
    activity: LogLine | None = None
    progress: SiteActivity | None = None
    is_suspended: bool = False
    is_unsaved: bool = False
    failures: int = 0
    quotes: Sequence[str] = ()

    @property
    def problem(self) -> str:
        """Why its next task cannot start or send its result. Like `quotes`, it may quote data."""
        return (self.progress and self.progress.problem) or ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Spending:
    """What one ledger has recorded of a training.

    Args:
        epsilon: At the ledger's delta, or None if the training has spent nothing within a budget.
        is_unbounded: Whether it has worked without a budget.
        is_exempt: Whether the owner lets it do so in spite of a limit.
        predictable: The number of its updates whose noise can perhaps be removed.
        colluders, unsealed: With shared noise, how many participants may collude, and the total if
            sealing fails, such as "epsilon 5.09".
        minimum: With shared noise, that of the roster.
        guarantee: What qualifies `epsilon`, according to the coordinator.
    """

    name: str
    uid: str
    epsilon: float | None = None
    is_unbounded: bool = False
    is_exempt: bool = False
    predictable: int = 0
    colluders: int | None = None
    unsealed: str = ""
    minimum: int | None = None
    guarantee: Guarantee = field(default_factory=Guarantee)


@dataclass(frozen=True, slots=True, kw_only=True)
class Ledger:
    """A privacy ledger.

    Args:
        summary: What `fedtrain privacy show` says about it.
        spent: By all trainings together, or None if only the summary is known.
        is_own_limit: Whether the owner has set the limit; if not, it is the first budget.
    """

    name: str
    summary: str
    spent: float | None = None
    limit: float | None = None
    delta: float = 0.0
    is_own_limit: bool = False
    trainings: Sequence[Spending] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Outcome:
    """A training that has ended.

    Args:
        round: Its last round.
        subject: Which model the scores are about, unless that is the last round's.
        scores: What each of the site's participants has measured on its own data.
        sampled_from: Their numbers of training records, where a check of memorization noted them.
        criterion: The training's own metric, if it has one and the site was told.
        folder: Where the model is, or nothing if the site does not have it.
        fetch: The command that copies it from a cluster.
        command: The one that uses it, unless it has lost.
        table_command: For a recipe's model, the one that uses it on a table.
        code: The lines of Python that load it.
        adapted: Where the fine-tuned models are.
        caveats: What is wrong with the model, as far as a site may know.
        shortfall: What the training lacks although it has succeeded.
        problem: Why the result cannot be read.
    """

    name: str
    uid: str
    has_failed: bool = False
    round: int = 0
    subject: str = ""
    scores: Mapping[str, OwnScores]
    sampled_from: Mapping[str, int] = field(default_factory=dict)
    criterion: Criterion | None = None
    folder: str = ""
    fetch: str = ""
    command: str = ""
    table_command: str = ""
    code: str = ""
    adapted: Sequence[str] = ()
    caveats: Sequence[str] = ()
    shortfall: str = ""
    problem: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Sent:
    """What has left for one training. Of `totals`, only the numbers are safe to show.

    Args:
        first, last: When, in UTC.
        uncharged: The updates with noise that no ledger has, or None if the ledgers cannot be read.
    """

    name: str
    uid: str
    first: str
    last: str
    totals: Uploads
    updates: int
    noisy: int
    scores: int
    uncharged: int | None
    holders: Sequence[str]
    metrics: Sequence[str]
    exposure: Exposure | None


@dataclass(frozen=True, slots=True, kw_only=True)
class LogLine:
    """Only a live page has the `author`, because names stay at the site."""

    number: int
    time: str
    training: str
    round: int | None
    text: str
    author: str = ""
    is_upload: bool = False
    is_warning: bool = False
    quotes: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Log:
    """The audit log, which is intact if it has no `problems`.

    Args:
        last: The number and digest of its last entry.
        unlogged: How many more results have left according to the consents.
        lines: Its latest entries, the newest first.
    """

    count: int
    last: str
    unlogged: int = 0
    problems: Sequence[str] = ()
    notes: Sequence[str] = ()
    sent: Sequence[Sent] = ()
    lines: Sequence[LogLine] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class SitePage:
    """Everything about one site.

    Args:
        place: The agent's folder or namespace, in words.
        is_stopped: Whether the agent is known not to run.
        restart: How to start it then.
        is_cut_off: Whether it runs, but has no connection to the coordinator.
        is_new: Whether the site has never had a request.
        gaps: What cannot be read, and why.
        copied: On a cluster, when everything but the consents was read.
        outcomes, log: None if they cannot be read.
    """

    name: str
    place: str
    now: datetime
    is_stopped: bool = False
    restart: str = ""
    is_cut_off: bool = False
    is_new: bool = False
    gaps: Sequence[str] = ()
    copied: datetime | None = None
    waiting: Sequence[Request] = ()
    refused: Sequence[Request] = ()
    running: Sequence[Running] = ()
    ledgers: Sequence[Ledger] = ()
    outcomes: Sequence[Outcome] | None = ()
    log: Log | None = None
