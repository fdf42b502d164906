"""Reads all that a training's page shows, for `fedtrain report` and `fedtrain ui`."""

import typing
from dataclasses import replace
from datetime import UTC, datetime

from fedoperator.api.training import Training
from fedoperator.cli import hints
from fedoperator.client import site_reader
from fedoperator.client.export_command import build_commands
from fedoperator.client.training_reader import LocalSource, Source
from fedoperator.report.html.forms import Live
from fedoperator.report.pages import page
from fedoperator.report.text import variant
from fedoperator.runtime import run_command
from fedoperator.verdicts.next_steps import Action


def render(
    source: Source, training: Training, given: str, flags: str, live: Live | None = None
) -> tuple[str, str]:
    """The page, and why it lacks the training's sites, if it does. `given` and `flags` name the
    training and its cluster in commands. Raises UsageError."""
    sites, sites_error = site_reader.view_training(source, training)
    rounds = source.list_rounds(training)
    actions = typing.get_args(Action)
    steps = {one: hints.suggest_command(one, training, rounds, given, flags) for one in actions}
    run = variant.Variant()
    if isinstance(source, LocalSource):
        overridden = run_command.list_overridden(source.folder)
        run = variant.Variant(folder=source.folder.root.name, overridden=overridden)
        # The command line has the user's paths, and with --set perhaps values that the page hides.
        may_tell = overridden and variant.redact(training.spec) != training.spec.to_dict()
        has_backticks = steps["Rerun"].count("`") > 2  # which the page would take for markup
        if live is None or may_tell or has_backticks:
            steps["Rerun"] = run_command.describe_without_flags(given)
    commands = replace(
        build_commands(training, given, flags),
        steps=steps,
        failure_logs=hints.format_failure_logs(training, rounds, given, flags),
    )
    text = page.render(
        training,
        rounds,
        sites,
        live=live,
        is_active=source.is_active,
        sites_error=sites_error,
        commands=commands,
        variant=run,
        now=datetime.now(UTC) if live else None,
    )
    return text, sites_error
