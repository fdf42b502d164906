"""Confirms a trial on the terminal, waits for its report, and prints it."""

import argparse
import shlex
import signal
import tempfile
import time
from pathlib import Path

from fedoperator.api.consent import CheckRequest, ConsentSpec
from fedoperator.api.consent_status import CheckReport
from fedoperator.cli import site_flags
from fedoperator.cli.commands import consent as consent_command
from fedoperator.client.kube import KubeClient
from fedoperator.common import escape
from fedoperator.common.errors import UsageError
from fedoperator.owner import choices, claim_reader, trial_request
from fedoperator.owner.site import Site
from fedoperator.protocol import filler
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.records.consent import comparison, earlier, layout, prompt, request_text
from fedoperator.sites.records.consent.coverage import Consent
from fedoperator.sites.records.trial import files, findings
from fedtrain.common.sizes import format_bytes

_POLL_INTERVAL = 0.25


def run(options: argparse.Namespace) -> int:
    name, site = options.name, site_flags.open_for_answer(options)
    consent = site.read(name)
    last = earlier.find(consent, site.read_all())
    proposed = prompt.propose_spec(consent, last, trial_request.find_expiry(options.time_limit))
    given = consent_command.read_choices(options)
    spec = site.add_identity(choices.apply(consent, proposed, given, on_cluster=site.on_cluster))
    trial = trial_request.prepare(site, consent, spec, options.time_limit, share=options.share)
    if not _confirm(consent, spec, last, options):
        print(f"{name} was not tried")
        return 1
    # The request must also be withdrawn if the terminal is closed.
    signals = signal.SIGTERM, signal.SIGHUP
    handlers = {number: signal.signal(number, signal.default_int_handler) for number in signals}
    try:
        trial.start()
        report = _wait_for_report(trial)
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)
        trial.withdraw()
    print("\n".join(map(escape.line, _format_report(report, trial.request, site, options))))
    return 0 if report.state == "Passed" else 1


def _confirm(
    consent: Consent, spec: ConsentSpec, last: Consent | None, options: argparse.Namespace
) -> bool:
    compared = comparison.build(consent, spec, last, options.out)
    found = compared.changes
    on_cluster = options.out is None
    outcome = "only whether the trial has passed" if options.share else "nothing of the outcome"
    lines = [
        f"A trial of {consent.name} runs the coordinator's command once on your data:",
        "",
        *([*comparison.format_changes(found), ""] if found and found.items else ()),
        *request_text.describe_request(consent, spec, on_cluster=on_cluster, is_trial=True),
        *layout.format_rows(comparison.list_reminders(compared)),
        "",
        f"It stops after {options.time_limit} at most, spends no privacy budget, and its results "
        "are deleted.",
        "Without a global model, the script first runs to create one, with the same limit.",
        f"The agent sends up to {format_bytes(filler.MAX_TOTAL_BYTES)} of filler to measure the "
        f"line. The coordinator learns {outcome}.",
        "",
    ]
    try:
        return prompt.confirm(lines, "Run the trial? [y/N] ")
    except EOFError as error:
        raise UsageError("no answer received, so nothing ran; run this in a terminal") from error


def _wait_for_report(trial: trial_request.TrialRequest) -> CheckReport:
    shown = None
    while True:
        if (report := trial.read_report()) is not None:
            if report.state != "Running":
                return report
            if report.message != shown and report.message:
                print(escape.line(f"  {report.message}"), flush=True)
            shown = report.message
        time.sleep(_POLL_INTERVAL)


def _format_report(
    report: CheckReport, request: CheckRequest, site: Site, options: argparse.Namespace
) -> list[str]:
    rows = findings.read_rows(report)
    people = [row for row in rows if row[0] in findings.RECORD_TOPICS]
    lines = ["", *layout.format_rows(row for row in rows if row not in people), ""]
    details = [] if report.details is None else _read_details(report.details, options)
    if details:
        lines += [*details, ""]
    if request.allow.budget is not None and any(topic == "Warning" for topic, _ in people):
        people.append(("", "To name the column that identifies a person, add --person COLUMN."))
    people += findings.suggest_mapping(request.allow, report)
    if people:  # next to the outcome, where a long example cannot push them off the screen
        lines += [*layout.format_rows(people), ""]
    if report.state != "Passed":
        verb = "failed" if report.state == "Failed" else "stopped"
        return [
            *lines,
            f"The trial of {options.name} has {verb}: {report.reason}: {report.message}",
        ]
    names = ("data", "base", "identity", "file", "encoding")
    given = {flag: getattr(options, flag) for flag in names}
    flags = "".join(f" --{flag} {shlex.quote(text)}" for flag, text in given.items() if text)
    if options.person is not None:
        flags += f" --person={shlex.quote(options.person)}"
    elif options.one_record_per_person:
        flags += " --one-record-per-person"
    flags += " --reset-mapping" if options.reset_mapping else ""
    for flag, texts in (("column", options.column), ("map-label", options.map_label)):
        flags += "".join(f" --{flag}={shlex.quote(text)}" for text in texts)
    return [
        *lines,
        f"The trial of {options.name} has passed. To allow the training, run:",
        f"  fedtrain consent {options.name} {site.flags}{flags}",
    ]


def _read_details(path: str, options: argparse.Namespace) -> list[str]:
    """The lines that may quote data. They are in the agent's folder, never in an API object."""
    try:
        if options.out is not None:
            return _read_lines(options.out, options.name)
        server = KubeClient(options.namespace, options.kubeconfig, options.context)
        with tempfile.TemporaryDirectory(prefix="fedtrain-check-") as copy:
            claim_reader.copy_folders(server, [files.FOLDER], Path(copy), None)
            return _read_lines(Path(copy), options.name)
    except (UsageError, OSError) as error:
        return [f"The details in the agent's {path} cannot be read from here: {error}"]


def _read_lines(root: Path, name: str) -> list[str]:
    return files.details_file(RunDir(root), name).read_text("utf-8").splitlines()
