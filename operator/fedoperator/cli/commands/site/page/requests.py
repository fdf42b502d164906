"""Describes a site's consents for the owner's page, as `fedtrain consent` and `describe` do."""

import contextlib
from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path

from fedoperator.api.consent import DEFAULT_LEDGER, ConsentSpec, Permissions, RequestContext
from fedoperator.cli import site_summary
from fedoperator.cli.commands.consent import request_form
from fedoperator.cli.commands.consent.cluster_store import ClusterConsentStore
from fedoperator.cli.commands.site.page import audit
from fedoperator.cli.own_site import Site
from fedoperator.common import escape
from fedoperator.report.owner.values import Change, Request, Running, Trial
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.check import files, findings
from fedoperator.sites.agent.consent import changes, earlier, request_text, roster_check
from fedoperator.sites.audit import formats
from fedoperator.sites.audit.log import Entry
from fedoperator.sites.consent_check import Consent
from fedoperator.sites.recipe_command import RecipeCommand
from fedtrain.contract import DATA_ENV


@dataclass(frozen=True, slots=True, kw_only=True)
class Describer:
    """Describes the consents of one site, each of which must have a request.

    Args:
        root: The agent's folder, or a copy of its claim if there is one.
        checks: The id of each consent's last trial that `root` and `log` know of.
        is_live: Whether to read what may quote a record.
    """

    site: Site
    root: Path | None
    log: audit.Digest | None
    checks: Mapping[str, str]
    is_live: bool

    @property
    def _on_cluster(self) -> bool:
        return self.site.folder is None

    def describe_request(self, consent: Consent) -> Request:
        last = earlier.find(consent, self.site.consents)
        spec = earlier.propose_spec(consent, last, datetime.now(UTC))
        assert spec.allow is not None
        shown = self._add_roster(consent, spec)
        found = changes.compare(shown, last, None if self._on_cluster else self.root, spec)
        rows = request_text.list_rows(shown, _hide_variables(spec), on_cluster=self._on_cluster)
        obstacles = [roster_check.describe_mismatch(shown), *site_summary.list_blockers(consent)]
        answer, is_allowed = site_summary.describe_answer(consent)
        form = request_form.build(consent, self.site.consents, on_cluster=self._on_cluster)
        tried = self._find_tried_data(consent, spec)
        fields = [
            replace(one, value=tried) if tried and one.name == "data" else one
            for one in form.fields
        ]
        return Request(
            form=replace(form, fields=fields),
            tried=escape.line(tried),
            answer="allowed, but held back" if is_allowed else answer,
            allow=spec.allow,
            context=shown.status.context or RequestContext(),
            rows=[(label, escape.line(text)) for label, text in rows if label != "Expires"],
            is_recipe=RecipeCommand.parse(spec.allow) is not None,
            metrics=None
            if spec.leaves is None
            else [escape.line(one) for one in spec.leaves.metrics],
            ledger=spec.give.ledger or DEFAULT_LEDGER,
            obstacles=[escape.line(text) for text in obstacles if text],
            comparison="" if found is None else found.headline,
            changes=[
                Change(text=one.text, is_weaker=one.is_weaker, diff=one.diff, note=one.note)
                for one in (() if found is None else found.items)
            ],
            kept=earlier.describe_kept(consent, spec, last) or "",
            trial=self._describe_trial(consent, spec.allow),
        )

    def describe_running(self, consent: Consent, *, is_suspended: bool) -> Running:
        allow, participant = consent.spec.allow, consent.name.partition(".")[2]
        assert allow is not None
        step = self.log.steps.get((allow.training, participant)) if self.log else None
        activity = None if step is None else audit.describe_line(step)
        failures = [escape.line(one) for one in site_summary.list_failures(self.site, consent)]
        return Running(
            form=request_form.build(consent, self.site.consents, on_cluster=self._on_cluster),
            allow=allow,
            context=self._add_roster(consent, consent.spec).status.context or RequestContext(),
            data=request_text.describe_data(consent, consent.spec, on_cluster=self._on_cluster),
            sent=site_summary.describe_sent(consent),
            round=None if activity is None else activity.round,
            activity=activity,
            progress=consent.status.activity,
            is_suspended=is_suspended,
            failures=len(failures),
            quotes=failures if self.is_live else (),
        )

    def _add_roster(self, consent: Consent, spec: ConsentSpec) -> Consent:
        server = self.site.server
        return consent if server is None else ClusterConsentStore(server).add_roster(consent, spec)

    def _find_tried_data(self, consent: Consent, spec: ConsentSpec) -> str:
        """The folder or claim that the owner has named for a trial of this request, unless `spec`
        has one already."""
        allow, wanted = spec.allow, consent.spec.check
        assert allow is not None
        if spec.give.data is not None or DATA_ENV in spec.give.env:
            return ""
        if wanted is not None:
            claim = wanted.give.data and wanted.give.data.claim_name
            return (claim if self._on_cluster else wanted.give.env.get(DATA_ENV)) or ""
        entry = self.log.trials.get(consent.name) if self.log else None
        data = str(entry.get("data") or "") if entry and _has_tried(entry, allow) else ""
        return "" if data == allow.env.get(DATA_ENV) else data  # that was the coordinator's choice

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
        rows = [text.partition(": ")[::2] for text in map(escape.line, report.findings)]
        message = ": ".join(filter(None, (report.reason, report.message)))
        return Trial(
            # An agent that was killed cannot end its report.
            state="Stopped" if report.state == "Running" and wanted is None else report.state,
            when="" if entry is None else _describe_time(entry),
            findings=[*rows, *findings.suggest_mapping(allow, report, details)],
            message=escape.line(message[:1].upper() + message[1:]) if self.is_live else "",
            quotes=details,
        )

    def _read_details(self, name: str) -> list[str]:
        if not self.is_live or self.root is None:
            return []
        try:
            with contextlib.suppress(FileNotFoundError):
                text = files.details_file(RunDir(self.root), name).read_text("utf-8", "replace")
                return [escape.line(line) for line in text.splitlines()]
        except OSError as error:
            return [f"The trial's output cannot be read: {error.strerror}."]
        return ["The trial's output was deleted, as it is after a day. Try it again to see it."]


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
