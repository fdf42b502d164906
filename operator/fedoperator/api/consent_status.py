"""The status of a FederatedConsent, in which the site's agent reports to the data owner."""

from datetime import datetime
from typing import Annotated, Literal

from pydantic import Field

from fedoperator.api.activity import MAX_TASKS, TaskActivity
from fedoperator.api.base import Duration, MessageText, ShortText, StatusModel
from fedoperator.api.consent import MEMBERS_LIMIT
from fedoperator.api.consent_permissions import Permissions, Text, Uid
from fedoperator.api.guarantee import Exposure
from fedoperator.api.site import MAX_ROSTER_LENGTH
from fedoperator.api.starting_model import StartingModel

BLOCKERS_LIMIT = 64
"""Largest number of blockers in the status of a FederatedConsent."""

LEDGERS_LIMIT = 64
"""Largest number of privacy ledgers in the status of a FederatedConsent."""

NO_ROSTER = "none"
"""The value of status.context.siteRoster at a site that has accepted no roster."""


class SentCounters(StatusModel):
    """Counters of the task outputs that have left the site. The agent counts an output before it
    sends the first byte, and again if it continues the upload after a restart, so the counters can
    be too high, but not too low. They start again once the owner allows a new training of the same
    name; `fedtrain site log` lists the outputs of all trainings."""

    training: Uid | None = None
    """UID of the training whose outputs are counted."""

    updates: int = 0
    """Number of task outputs that the site has begun to send."""

    bytes: int = 0
    """Size of these outputs, in bytes."""

    last: datetime | None = None
    """Time at which the site began to send its last task output."""

    earlier: int | None = None
    """Number of task outputs that the site sent for earlier trainings of the same name."""


class NetworkReport(StatusModel):
    """On a cluster: whether the NetworkPolicy that keeps a script from sending data out is
    enforced. The agent measures that with a test pod, and does not tell the coordinator."""

    verdict: Literal["Enforced", "OpenAtStart", "NotEnforced", "NotChecked"] = "NotChecked"
    """Enforced: the pod could open an allowed connection, but not a forbidden one. OpenAtStart: it
    could open the forbidden one only at first. NotEnforced: it could keep doing so. NotChecked:
    nothing is known. Unless it is Enforced, assume that the script can send your data anywhere."""

    message: MessageText | None = None
    """Why the verdict is NotChecked."""

    time: datetime | None = None
    """When the check ended."""


class RequestContext(StatusModel):
    """Facts that help the owner judge the latest request."""

    coordinator: MessageText | None = None
    """Address of the coordinator's gateway."""

    purpose: MessageText | None = None
    """The training's `spec.purpose`, in the coordinator's words."""

    contact: MessageText | None = None
    """The training's `spec.contact`, in the coordinator's words."""

    members: Annotated[list[ShortText], Field(max_length=MEMBERS_LIMIT)] | None = None
    """All participants of the training. Unless `isRosterRead`, the coordinator has stated them."""

    shares_result: bool | None = None
    """Whether the coordinator says that it will offer the final model to the sites."""

    start: StartingModel | None = None

    has_learned_here: bool | None = None
    """Whether the site's audit log has an update without a privacy budget for the model in `start`.
    Even without one, that model may have learned from the site's data in an earlier training."""

    proposed_roster: Annotated[str, Field(max_length=MAX_ROSTER_LENGTH)] | None = None
    """The roster that the gateway has sent. It has no effect until the owner accepts it."""

    identity_folder: Text | None = None
    """Without Kubernetes: the folder with the site's signing key, if a roster is proposed."""

    rounds: int | None = None
    """Number of rounds that the coordinator plans; 0 if it only evaluates a model."""

    key_holders: Annotated[list[ShortText], Field(max_length=3)] | None = None
    """Key holders of a training with a roster. If the list is empty, updates are only signed."""

    is_roster_read: bool | None = None
    """Whether `keyHolders` comes from the site's own copy of the roster. Otherwise the coordinator
    has stated them."""

    site_roster: ShortText | None = None
    """Fingerprint of the roster that the site has accepted, or `none`, if the agent knows it."""

    minimum: int | None = None
    """With `colluders`: the fewest updates in a sum that the key holders open."""

    colluders: int | None = None
    """The most participants that may collude, if the site's own copy of the roster has been read
    and allows shared noise."""

    exposure: Exposure | None = None

    scripts_folder: Text | None = None
    """Without Kubernetes: working directory of the command."""

    has_unchecked_scripts: bool | None = None
    """Without Kubernetes: whether that directory is too large for `scripts` to cover all of it."""

    data_folder: Text | None = None
    """Without Kubernetes: the agent's own variable DATA, which the script inherits by default."""

    can_set_person: bool | None = None
    """Whether the agent follows person, columns and labelMap in spec.give, and
    spec.allow.counts."""

    can_set_live_loss: bool | None = None
    """Whether the agent follows spec.liveLoss."""

    can_set_encoding: bool | None = None
    """Whether the agent follows spec.give.encoding."""

    can_set_file: bool | None = None
    """Whether the agent follows spec.give.file."""

    can_keep_request: bool | None = None
    """Whether the agent follows spec.shown and spec.acceptedRoster."""

    can_name_author: bool | None = None
    """Whether the agent follows spec.author."""

    restore: ShortText | None = None
    """Identifies the last restore from a backup that the agent has noticed. A consent then covers
    nothing unless it has the same value in spec.shown.restore."""

    probes: bool | None = None
    """Whether the agent would run the first task up to its first step; see spec.shown.probes."""

    follows_other_folder: bool | None = None
    """Whether a site of this name has taken part before with another folder or volume. It is set
    until the owner first answers a request."""

    exceeds_limit: bool | None = None
    """Whether the site's privacy limit leaves too little room for the training's budget."""

    network: NetworkReport | None = None

    def hide_claim(self, text: str, fingerprint: str | None) -> str:
        """Remove the request's fingerprint while it is only the coordinator's claim. An owner who
        read that out would vouch for a roster that their site has not checked."""
        if fingerprint and self.proposed_roster and self.site_roster != fingerprint:
            return text.replace(fingerprint, "(not accepted yet)")
        return text


class AllowedTraining(StatusModel):
    """Facts about the training in spec.allow, with which later requests are compared."""

    training: Uid
    """Uid of the training."""

    since: datetime | None = None
    """When the agent first saw the consent."""

    key_holders: Annotated[list[ShortText], Field(max_length=3)] | None = None
    """Its key holders, as in `context`."""


class CheckReport(StatusModel):
    """The progress or the outcome of the last trial that spec.check has requested."""

    id: ShortText
    """Id of the request."""

    state: Literal["Running", "Passed", "Failed", "Stopped"] = "Running"
    """Stopped: the trial has ended without showing whether the training would work."""

    reason: ShortText | None = None
    """Why the trial has failed or stopped, as one CamelCase word."""

    message: MessageText | None = None
    """What the trial is doing, or why it has failed or stopped."""

    findings: Annotated[list[MessageText], Field(max_length=32)] = []
    """What the trial has measured, one line for each topic."""

    has_unknown_labels: bool | None = None
    """Whether the data has labels that the recipe does not know, if the recipe has said."""

    details: Text | None = None
    """File in the agent's folder with what may quote data, such as an example record."""


class SiteActivity(StatusModel):
    """How far the site's tasks are. It is for the owner, so it also has what may not leave the
    site, such as steps and loss under a privacy budget. On a cluster, it lists the tasks that have
    run for 30 seconds, and the agent changes it at most that often."""

    updated_at: datetime
    """When the agent last refreshed this."""

    summary: ShortText = ""
    """Stage and step of the first entry of `tasks`, like Training 1200/4580."""

    tasks: Annotated[list[TaskActivity], Field(max_length=MAX_TASKS)] = []
    """The running tasks that report their progress, those of the newest round first."""

    lacks: Literal["Gateway", "Training"] | None = None
    """Gateway: the agent cannot reach it. Training: the gateway no longer lists the training."""

    problem: MessageText | None = None
    """Why a task cannot start or send its result, if that will not pass by itself."""

    missed_round: int | None = None
    """The last round that the agent has seen end without the site's update."""

    missed_reason: ShortText | None = None
    """Why, such as Late or BudgetSpent."""


class MissingTraining(StatusModel):
    """An earlier training that the privacy ledger lacks, with the values that `fedtrain privacy
    charge` needs."""

    name: ShortText
    """Name of the training."""

    uid: ShortText
    """UID of the training."""

    participant: ShortText
    """The site's name in the training."""

    epsilon: float
    """Epsilon of its privacy budget."""

    delta: float
    """Delta of its privacy budget."""

    shares_noise: bool = False
    """Whether it had shared noise."""


class Blocker(StatusModel):
    """One reason why the site does not start the requested work."""

    reason: ShortText
    """The cause as one CamelCase word, such as Unanswered or NoBudget."""

    message: MessageText
    """The cause in words. The coordinator sees only the message of the first blocker."""

    remedy: MessageText | None = None
    """What the owner can do about it."""

    details: Annotated[list[MessageText], Field(max_length=BLOCKERS_LIMIT)] = []
    """Further facts for the owner, such as the names of changed scripts."""

    missing: MissingTraining | None = None


class ConsentStatus(StatusModel):
    """The report of the site's agent to the owner of the data."""

    asked: Permissions | None = None
    """The training's latest request. Copy it to spec.allow to allow exactly what it asks for."""

    context: RequestContext | None = None

    allowed: AllowedTraining | None = None

    state: Literal["Asked", "Allowed", "Refused", "Over"] = "Asked"
    """Asked: the site does not start the requested work yet, and `blockers` says why. Allowed: the
    consent covers the request. Refused: the owner refuses the training. Over: the consent has
    ended."""

    blockers: Annotated[list[Blocker], Field(max_length=BLOCKERS_LIMIT)] = []
    """Why the site does not start the work, such as each field that the consent does not cover."""

    refusals: Annotated[list[MessageText], Field(max_length=BLOCKERS_LIMIT)] = []
    """The texts of `blockers`, as a list of lines."""

    waiting: MessageText | None = None
    """On a cluster: why the pods of the latest task have not started, such as a refused Job or a
    claim without a volume. The coordinator learns at most the reason before the colon."""

    ledgers: Annotated[dict[str, MessageText], Field(max_length=LEDGERS_LIMIT)] = {}
    """What each privacy ledger of the site had spent when the training last asked for work."""

    resident: Duration | None = None
    """How long the script of a training with resident pods may keep running after a task, as set by
    `fedtrain site run --resident` or site.resident in the chart. If unset, it is not kept."""

    activity: SiteActivity | None = None

    sent: SentCounters = SentCounters()

    log: ShortText | None = None
    """Number and digest of an entry of the site's audit log. One of the site's consents holds the
    last entry, so that `fedtrain site log --verify` notices if the log's end is changed."""

    check: CheckReport | None = None

    @property
    def known_context(self) -> RequestContext:
        """`context`, which is empty until the agent has written it."""
        return self.context or RequestContext()
