"""Describes a site's consents for the owner's page, as `fedtrain consent` and `describe` do."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path

import pydantic

from fedoperator.api.consent import DEFAULT_LEDGER, ConsentSpec
from fedoperator.api.consent_permissions import Permissions
from fedoperator.api.consent_settings import SiteSettings
from fedoperator.common import escape
from fedoperator.common.errors import FieldError
from fedoperator.common.formatting import truncate
from fedoperator.owner import proposed_roster, summary
from fedoperator.owner.form import column_menus, data_files, request_form
from fedoperator.owner.page.values import Ledger, Request, RosterReview, Running, Trial
from fedoperator.owner.site import Site, Snapshot
from fedoperator.owner.state import audit, ledgers
from fedoperator.report.html.forms import RequestForm
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records.audit import formats
from fedoperator.sites.records.audit.log import Entry
from fedoperator.sites.records.consent import (
    blockers,
    changes,
    earlier,
    request_text,
    roster_check,
    shown_request,
    specs,
)
from fedoperator.sites.records.consent.blockers import Reason
from fedoperator.sites.records.consent.coverage import Consent
from fedoperator.sites.records.consent.overview import Overview
from fedoperator.sites.records.consent.recipe_command import RecipeCommand, keep_fitting
from fedoperator.sites.records.trial import files, findings
from fedtrain.contract import DATA_ENV

_NEEDS_EXEMPTION = (
    "You have set a privacy limit, and this training has no privacy budget. If you allow it, it "
    "waits until you also exempt it from your limit."
)


@dataclass(frozen=True, slots=True)
class Draft:
    """What the owner has entered in the form of a consent, but not allowed.

    With a `mistake` in the form, `give` has its last valid settings, if there were any.
    """

    consent: Consent
    give: SiteSettings | None
    mistake: FieldError | None = None


def find_draft(drafts: Iterable[Draft], consent: Consent) -> Draft:
    """The draft for the consent's present request and answer, or else an empty one."""
    for one in drafts:
        old = one.consent
        is_same = old.name == consent.name and old.status.asked == consent.status.asked
        if is_same and old.has_answer_of(consent):
            return one
    return Draft(consent, None)


@dataclass(frozen=True, slots=True, kw_only=True)
class Describer:
    """Describes the consents of one site, each of which must have a request.

    Args:
        root: The agent's folder, or a copy of its claim if there is one.
        checks: The id of each consent's last trial that `root` and `log` know of.
        is_live: Whether to read what may quote a record.
        known: The privacy ledgers by name, if they can be read.
        lost: Those that lack part of the log.
    """

    snapshot: Snapshot
    root: Path | None
    log: audit.Digest | None
    checks: Mapping[str, str]
    is_live: bool
    known: Mapping[str, ledgers.Ledger] | None = None
    lost: Mapping[str, Ledger] = field(default_factory=dict)
    drafts: Sequence[Draft] = ()

    @property
    def site(self) -> Site:
        return self.snapshot.site

    def describe_request(self, consent: Consent) -> Request:
        last = earlier.find(consent, self.snapshot.consents)
        proposed = earlier.propose_spec(consent, last, datetime.now(UTC))
        tried = self._find_tried(consent, proposed)
        draft = find_draft(self.drafts, consent)
        give = draft.give or tried or proposed.give
        spec = self.site.add_identity(proposed.replace(give=give))
        kept = earlier.find_kept(consent, spec, last)
        assert spec.allow is not None
        folder = None if self.root is None else RunDir(self.root)
        shown = summary.renew_ledgers(self.site.add_roster(consent, spec), folder)
        found = changes.compare(shown, last, None if self.site.on_cluster else self.root, spec)
        rows = request_text.list_rows(shown, _hide_variables(spec), on_cluster=self.site.on_cluster)
        answer, is_allowed = summary.describe_answer(consent)
        is_covered = is_allowed and specs.allows_last_request(consent)
        roster = self.review(consent)
        if is_allowed:
            answer = f"allowed, but {'the roster is not accepted' if roster else 'held back'}"
        if is_covered and found is not None and not found.items:
            found = None
        trial = self._describe_trial(consent, spec.allow)
        is_edited = draft.mistake or (tried and tried.to_dict() != give.to_dict())
        if trial and trial.state == "Passed" and is_edited:
            trial = replace(trial, state="Edited")
        request = Request(
            form=self._build_form(consent, spec),
            overview=Overview.of(shown, _hide_variables(spec).replace(check=None), _quote),
            is_unsaved=give != proposed.give,
            roster=roster,
            answer=answer,
            is_allowed=is_covered,
            warnings=[shown_request.RESTORE_WARNING]
            if shown_request.follows_restore(consent)
            else [],
            is_refused=consent.is_refused,
            has_data=request_text.has_data(shown, spec, on_cluster=self.site.on_cluster),
            allow=spec.allow,
            context=shown.status.known_context,
            rows=[(label, escape.line(text)) for label, text in rows if label != "Expires"],
            is_recipe=RecipeCommand.parse(spec.allow) is not None,
            metrics=None
            if spec.leaves is None
            else [escape.line(one) for one in spec.leaves.metrics],
            ledger=spec.give.ledger or DEFAULT_LEDGER,
            comparison="" if found is None else found.headline,
            changes=() if found is None else found.items,
            kept=f"Kept {kept.describe()}" if kept else "",
            trial=trial,
        )
        return self._add_blockers(request, shown)

    def review(self, consent: Consent) -> RosterReview | None:
        """The request's roster, if the owner has yet to accept it."""
        if (found := proposed_roster.review(consent, self.site)) is None:
            return None
        return replace(
            found,
            refusal=escape.line(found.refusal),
            name=escape.line(found.name),
            others=[escape.line(one) for one in found.others],
            holders=[escape.line(one) for one in found.holders],
            terms=[escape.line(one) for one in found.terms],
            changes=[escape.line(one) for one in found.changes],
        )

    def _add_blockers(self, request: Request, consent: Consent) -> Request:
        """Add what keeps the training from starting: as a step on the page, or else as a text."""
        found = summary.list_blockers(consent)
        missing = blockers.find_missing(found)
        needs_exemption = any(blocker.reason == Reason.NO_BUDGET for blocker in found)
        if self.is_live:
            found = [blocker for blocker in found if blocker.missing is None]
        if request.roster is not None:
            found = [blocker for blocker in found if blocker.reason != Reason.ROSTER_NOT_ACCEPTED]
        texts, need = blockers.list_lines(found), None
        known = (self.known or {}).get(request.ledger)
        is_limited = known is not None and not known.allows_unbounded(request.allow.training)
        if request.allow.budget is None and is_limited and not needs_exemption:
            texts.append(_NEEDS_EXEMPTION)
        if request.roster is None and (mismatch := roster_check.describe_mismatch(consent)):
            texts.insert(0, mismatch)
        try:
            if self.known:
                lost = self.lost.get(request.ledger)
                need = ledgers.find_need(request.ledger, self.known, request.allow, missing, lost)
        except (ValueError, OverflowError) as error:
            texts.append(f"the privacy budget is unusable: {error}")
        return replace(
            request,
            blockers=[escape.line(text) for text in texts],
            need=need,
            missing=missing,
            needs_exemption=needs_exemption,
        )

    def _build_form(self, consent: Consent, spec: ConsentSpec) -> RequestForm:
        others, folder = self.snapshot.consents, self.site.folder
        form = request_form.build(consent, others, on_cluster=self.site.on_cluster, give=spec.give)
        boxes = request_form.list_limit_fields(self.site.list_other_limits(consent, spec))
        menus = request_form.offer_ledgers(form.fields, self.known or (), spec.give.ledger)
        form = replace(form, fields=[*menus, *boxes])
        if not self.is_live or folder is None or not (command := RecipeCommand.parse(spec.allow)):
            return form
        found = data_files.inspect(consent, spec, is_preview=True)
        data, *fields = column_menus.add_menus(form.fields, command, found)
        if found is None or found.unmatched:
            scripts = consent.status.known_context.scripts_folder
            starts = [Path(one) for one in (data.value, scripts, folder.root.parent) if one]
            participant = consent.name.partition(".")[2]
            choices = data_files.suggest_folders(command, starts, folder.root, participant)
            data = replace(data, choices=choices)
        if (mistake := find_draft(self.drafts, consent).mistake) and mistake.field == data.name:
            data = replace(data, hint=escape.line(f"Not ready. {mistake}."))
        return replace(form, fields=[data, *fields])

    def describe_running(self, consent: Consent, *, is_suspended: bool) -> Running:
        allow, participant = consent.spec.allow, consent.name.partition(".")[2]
        assert allow is not None
        step = self.log.steps.get((allow.training, participant)) if self.log else None
        activity = None if step is None else audit.describe_line(step)
        failures = [escape.line(one) for one in summary.list_failures(self.site, consent)]
        give = find_draft(self.drafts, consent).give or consent.spec.give
        form = self._build_form(consent, consent.spec.replace(give=give))
        unused = request_form.EXPIRY, request_form.SHARE
        return Running(
            form=replace(form, fields=[one for one in form.fields if one.name not in unused]),
            allow=allow,
            context=self.site.add_roster(consent, consent.spec).status.known_context,
            data=request_text.describe_data(consent, consent.spec, on_cluster=self.site.on_cluster),
            sent=summary.describe_sent(consent),
            round=None if activity is None else activity.round,
            activity=activity,
            progress=consent.status.activity,
            is_suspended=is_suspended,
            is_unsaved=give.to_dict() != consent.spec.give.to_dict(),
            failures=len(failures),
            quotes=failures if self.is_live else (),
        )

    def _find_tried(self, consent: Consent, spec: ConsentSpec) -> SiteSettings | None:
        """The settings of the last trial of this request, unless the owner has answered with
        settings of their own."""
        allow, own = spec.allow, consent.spec
        assert allow is not None
        is_answered = allow.training == (own.allow.training if own.allow else own.refuse)
        if is_answered and own.give != SiteSettings():
            return None
        if own.check is not None and own.check.allow.training == allow.training:
            return keep_fitting(allow, own.check.give)
        entry = self.log.trials.get(consent.name) if self.log else None
        if entry is None or not _has_tried(entry, allow):
            return None
        # The log has no variables, and an entry without `give` has only the data.
        document, data = spec.give.to_dict(), entry.get("data")
        if isinstance(logged := entry.get("give"), dict):
            document = logged | {name: document[name] for name in ("env", "trainer")}
        if data and data != allow.env.get(DATA_ENV):  # that was the coordinator's choice
            if self.site.on_cluster:
                document.setdefault("data", {"claimName": data})
            else:
                document["env"][DATA_ENV] = data
        try:
            return keep_fitting(allow, SiteSettings.model_validate(document))
        except pydantic.ValidationError:  # a later version has written settings unknown here
            return None

    def _describe_trial(self, consent: Consent, allow: Permissions) -> Trial | None:
        wanted, report = consent.spec.check, consent.status.check
        if wanted is not None and (report is None or report.id != wanted.id):
            return Trial(state="Running", message="Waiting for the agent to begin.")
        if report is None:
            return None
        is_known = self.checks.get(consent.name) == report.id and report.state != "Running"
        entry = self.log.trials.get(consent.name) if self.log and is_known else None
        if entry is not None and not _has_tried(entry, allow):
            return Trial(state="Outdated", when=_describe_time(entry))
        details = self._read_details(consent.name) if report.details and is_known else []
        if report.details and not is_known and self.is_live:
            details = ["The first record has not been read from the site's volume yet."]
        rows = findings.read_rows(report)
        message = ": ".join(filter(None, (report.reason, report.message)))
        return Trial(
            # An agent that was killed cannot end its report.
            state="Stopped" if report.state == "Running" and wanted is None else report.state,
            when="" if entry is None else _describe_time(entry),
            findings=[*rows, *findings.suggest_mapping(allow, report, on_page=True)],
            message=escape.line(message[:1].upper() + message[1:]) if self.is_live else "",
            quotes=details,
        )

    def _read_details(self, name: str) -> list[str]:
        if not self.is_live or self.root is None:
            return []
        try:
            text = files.details_file(RunDir(self.root), name).read_text("utf-8", "replace")
        except FileNotFoundError:
            return ["The trial's output was deleted, as it is after a day. Try it again to see it."]
        except OSError as error:
            return [f"The trial's output cannot be read: {error.strerror}."]
        return [escape.line(line) for line in text.splitlines()]


def _quote(text: str) -> str:
    """Long texts are cut, so that they push no answer off the screen; the exact terms have all."""
    inner = truncate(escape.line(text), 300).replace("“", '"').replace("”", '"')
    return f"“{inner}”"  # which the text cannot close


def _has_tried(entry: Entry, allow: Permissions) -> bool:
    """Whether a trial in the log ran this request's training and code. It may have had fewer
    scripts, because those in its data folder do not count."""
    scripts = entry["scripts"] if isinstance(entry.get("scripts"), dict) else {}
    has_scripts = all((allow.scripts or {}).get(name) == one for name, one in scripts.items())
    is_same = (entry.get("uid"), entry.get("image", "none")) == (allow.training, allow.image)
    command, tried = [*allow.command, *allow.args], entry.get("command")
    if isinstance(tried, list) and tried != command:
        was = RecipeCommand.parse(allow.replace(command=list(map(str, tried)), args=[]))
        now = RecipeCommand.parse(allow)
        give = entry["give"] if isinstance(entry.get("give"), dict) else {}
        if now is not None and "file" in give:
            now = now.with_file(str(give["file"]))
        if was is None or now is None or was.without_answers() != now.without_answers():
            return False
    return is_same and has_scripts


def _describe_time(entry: Entry) -> str:
    data = f", with the data {entry['data']}" if "data" in entry else ""
    return escape.line(f"Tried at {formats.format_time(entry)[:16]} UTC{data}.")


def _hide_variables(spec: ConsentSpec) -> ConsentSpec:
    """Hide the values of the site's own variables, such as passwords, as the audit log does."""
    env = {name: value if name == DATA_ENV else "hidden" for name, value in spec.give.env.items()}
    return spec.replace(give=spec.give.replace(env=env))
