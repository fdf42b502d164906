"""The output of `fedtrain run`: a line for each event, and on a terminal a progress bar."""

import sys
from collections import deque
from collections.abc import Mapping
from pathlib import Path
from typing import ClassVar

from fedoperator.api.round import FederatedRound
from fedoperator.api.training import Training
from fedoperator.common import escape, formatting
from fedoperator.report import baselines_table
from fedoperator.rounds import quarantine, training_status
from fedoperator.rounds.plan import Event

_IN_ROUND_LINE = frozenset({"RoundPublished", "Evaluated", "Succeeded", "Failed"})


class Console:
    """Prints the progress of a run as plain lines to standard output. quiet: whether to print only
    problems and the last lines."""

    is_animated: ClassVar[bool] = False
    """Whether `fedtrain run` should call `refresh` regularly, even if the training does not change."""

    def __init__(self, *, quiet: bool = False) -> None:
        self._quiet = quiet
        self._printed_problems = deque[tuple[str, str]](maxlen=1000)
        """Reasons and causes of the problems that `Console` has already printed."""

    def info(self, line: str) -> None:
        if not self._quiet:
            self._print(escape.line(line))

    def print_event(self, event: Event) -> None:
        if event.warning:
            self._print_warning(f"{event.reason}: {self._shorten_repeats(event.message)}")
            self._printed_problems.append((event.reason, event.cause or event.message))
        elif event.reason not in _IN_ROUND_LINE:
            self.info(event.message)

    def warn(self, line: str) -> None:
        self._print_warning(self._shorten_repeats(line))

    def print_result(self, line: str) -> None:
        """Print the last lines of a run, even if `quiet` is set. The last lines of a run keep their
        line breaks, as they contain no text that participants wrote."""
        self._print(escape.lines(line))

    def refresh(self, training: Training, record: FederatedRound | None = None) -> None:
        """Show the state of the training. `Shell.run` calls `refresh` after every `decide`. record:
        the round in progress, if known."""

    def close(self) -> None:
        """Remove the progress bar before the last line is printed."""

    def _shorten_repeats(self, line: str) -> str:
        """Shorten a line: if a problem was printed before, keep its reason and remove its
        message."""
        for reason, cause in self._printed_problems:
            for text in (cause, cause[: training_status.CAUSE_LIMIT]):
                line = line.replace(f"{reason}: {text}", reason)
        return line

    def _print(self, line: str) -> None:
        print(line, flush=True)

    def _print_warning(self, line: str) -> None:
        print(escape.line(line), file=sys.stderr, flush=True)


class LiveConsole(Console):
    """Prints the lines of `Console` above a progress bar.

    clock: whether a thread updates the progress bar. Do not set `clock` in a process that forks.
    """

    is_animated = True

    def __init__(self, *, clock: bool = False) -> None:
        super().__init__()
        import rich.progress

        from fedoperator.local import progress_bar

        self._bar = progress_bar.ProgressBar(
            rich.progress.TextColumn("{task.description}", markup=False),
            rich.progress.BarColumn(),
            rich.progress.TextColumn("{task.fields[news]}", markup=False),
            rich.progress.TimeElapsedColumn(),
            auto_refresh=clock,
            transient=True,
        )
        self._task = self._bar.add_task("", total=1, news="")
        self._bar.start()

    def refresh(self, training: Training, record: FederatedRound | None = None) -> None:
        status, spec = training.status, training.spec
        counts = status.participants
        published = status.global_model.round if status.global_model else 0
        part = counts.reported / counts.invited if counts.invited else 0.0
        done = published if published >= status.round else published + part * 0.9
        details = [f"{status.reported} reported" if counts.invited else "", status.score]
        details.append(f"epsilon {status.epsilon}" if status.epsilon else "")
        self._bar.update(
            self._task,
            description=f"round {status.round}/{spec.rounds} {status.phase}",
            total=spec.rounds,
            completed=done,
            news=escape.line("  ".join(filter(None, details))),
        )
        self._bar.record = record
        self._bar.refresh()

    def _print_warning(self, line: str) -> None:
        self._print(escape.line(line))

    def close(self) -> None:
        self._bar.stop()

    def _print(self, line: str) -> None:
        self._bar.console.print(line, markup=False, highlight=False, soft_wrap=True)
        self._bar.refresh()


def create(*, quiet: bool, clock: bool = False) -> Console:
    """The output for a run: a progress bar if standard output is a terminal, else plain lines."""
    if quiet or not sys.stdout.isatty():
        return Console(quiet=quiet)
    try:
        return LiveConsole(clock=clock)
    except ImportError:
        return Console()


def is_round_complete(record: FederatedRound | None) -> bool:
    """Whether a round is abandoned, or its model is published and evaluated, so that the round's
    line can be printed."""
    if record is None or not record.status.is_over or record.spec.round == 0:
        return False
    return not any(evaluation.is_open for evaluation in record.status.evaluation)


def format_round(record: FederatedRound, rounds: int) -> str:
    """The line of a finished round, for example `round 3/10  accepted 3/3  accuracy 0.943
    loss 0.21  worst north accuracy=0.8  6.1 s`."""
    status, number = record.status, record.spec.round
    if status.abandoned is not None:
        return f"round {number}/{rounds}  abandoned ({status.abandoned.reason})"
    accepted = sum(p.state == "Accepted" for p in status.participants)
    parts = [f"round {number}/{rounds}", f"accepted {accepted}/{len(status.participants)}"]
    parts += format_metrics(status.metrics)
    if status.worst:
        parts.append(f"worst {status.worst}")
    missing = [
        f"{p.name} ({p.reason or p.state})" for p in status.participants if p.state != "Accepted"
    ]
    for how, names in (
        ("without", missing),
        ("quarantined", list(quarantine.list_excluded(record))),
    ):
        if names:
            more = f" and {len(names) - 5} more" if len(names) > 5 else ""
            parts.append(f"{how} {', '.join(names[:5])}{more}")
    if status.started_at is not None and status.published_at is not None:
        parts.append(f"{(status.published_at - status.started_at).total_seconds():.1f} s")
    return "  ".join(parts)


def format_metrics(metrics: Mapping[str, float]) -> list[str]:
    return [escape.line(f"{name} {value:.4g}") for name, value in sorted(metrics.items())]


def format_result(training: Training, exchange: Path) -> str:
    """The last lines of a successful training: progress, metrics, duration, path of the model,
    and the comparison with the baselines."""
    status = training.status
    model = status.global_model
    parts = [escape.line(f"Succeeded: {status.message}"), *format_metrics(status.metrics)]
    if status.started_at is not None and status.finished_at is not None:
        parts.append(f"{(status.finished_at - status.started_at).total_seconds():.1f} s")
    where = f"\nmodel: {exchange / model.path}\ndigest: {model.digest}" if model else ""
    return "\n".join(["  ".join(parts) + where, *_format_baselines(training)])


def _format_baselines(training: Training) -> list[str]:
    table = baselines_table.tabulate(training, baselines_table.TERMINAL_ROWS)
    if table is None:
        return []
    rows = [[escape.line(cell) for cell in row] for row in table.rows]
    lines = formatting.align_columns(table.headers, rows) if rows else []
    return ["", f"{table.title}:", *lines, *map(escape.line, table.notes)]
