"""The output of `fedtrain run`: a line for each event, and on a terminal a progress bar."""

import sys
from collections import deque
from collections.abc import Mapping
from pathlib import Path
from typing import ClassVar

from fedoperator.api.round import Record
from fedoperator.api.training import Training
from fedoperator.local import columns, visible
from fedoperator.report import comparison
from fedoperator.rounds import quarantine, summary
from fedoperator.rounds.plan import Event

_IN_ROUND_LINE = frozenset({"RoundPublished", "Evaluated", "Succeeded", "Failed"})


class RunOutput:
    """Prints the progress of a run as plain lines to standard output. quiet: whether to print only
    problems and the last lines."""

    moves: ClassVar[bool] = False
    """Whether `fedtrain run` should call `show` regularly, even if the training does not change."""

    def __init__(self, *, quiet: bool = False) -> None:
        self._quiet = quiet
        self._told = deque[tuple[str, str]](maxlen=1000)
        """Reasons and causes of the problems that `RunOutput` has already printed."""

    def say(self, line: str) -> None:
        if not self._quiet:
            self._print(visible.line(line))

    def event(self, event: Event) -> None:
        if event.warning:
            self._warn(f"{event.reason}: {self._news(event.message)}")
            self._told.append((event.reason, event.cause or event.message))
        elif event.reason not in _IN_ROUND_LINE:
            self.say(event.message)

    def complain(self, line: str) -> None:
        self._warn(self._news(line))

    def last(self, line: str) -> None:
        """Print the last lines of a run, even if `quiet` is set. The last lines of a run keep their
        line breaks, as they contain no text that participants wrote."""
        self._print(visible.lines(line))

    def show(self, training: Training, record: Record | None = None) -> None:
        """Show the state of the training. `Shell.run` calls `show` after every `decide`. record:
        the round in progress, if known."""

    def close(self) -> None:
        """Remove the progress bar before the last line is printed."""

    def _news(self, line: str) -> str:
        """Shorten a line: if a problem was printed before, keep its reason and remove its
        message."""
        for reason, cause in self._told:
            for text in (cause, cause[: summary.CAUSE]):
                line = line.replace(f"{reason}: {text}", reason)
        return line

    def _print(self, line: str) -> None:
        print(line, flush=True)

    def _warn(self, line: str) -> None:
        print(visible.line(line), file=sys.stderr, flush=True)


class Live(RunOutput):
    """Prints the lines of `RunOutput` above a progress bar.

    clock: whether a thread updates the progress bar. Do not set `clock` in a process that forks.
    """

    moves = True

    def __init__(self, *, clock: bool = False) -> None:
        super().__init__()
        import rich.progress

        from fedoperator.local import participants

        self._bar = participants.Bar(
            rich.progress.TextColumn("{task.description}", markup=False),
            rich.progress.BarColumn(),
            rich.progress.TextColumn("{task.fields[news]}", markup=False),
            rich.progress.TimeElapsedColumn(),
            auto_refresh=clock,
            transient=True,
        )
        self._task = self._bar.add_task("", total=1, news="")
        self._bar.start()

    def show(self, training: Training, record: Record | None = None) -> None:
        status, spec = training.status, training.spec
        counts = status.participants
        published = status.global_model.round if status.global_model else 0
        part = counts.reported / counts.invited if counts.invited else 0.0
        done = published if published >= status.round else published + part * 0.9
        news = [f"{status.reported} reported" if counts.invited else "", status.score]
        news.append(f"epsilon {status.epsilon}" if status.epsilon else "")
        self._bar.update(
            self._task,
            description=f"round {status.round}/{spec.rounds} {status.phase}",
            total=spec.rounds,
            completed=done,
            news=visible.line("  ".join(filter(None, news))),
        )
        self._bar.record = record
        self._bar.refresh()

    def _warn(self, line: str) -> None:
        self._print(visible.line(line))

    def close(self) -> None:
        self._bar.stop()

    def _print(self, line: str) -> None:
        self._bar.console.print(line, markup=False, highlight=False, soft_wrap=True)
        self._bar.refresh()


def make(*, quiet: bool, clock: bool = False) -> RunOutput:
    """The output for a run: a progress bar if standard output is a terminal, else plain lines."""
    if quiet or not sys.stdout.isatty():
        return RunOutput(quiet=quiet)
    try:
        return Live(clock=clock)
    except ImportError:
        return RunOutput()


def is_told(record: Record | None) -> bool:
    """Whether a round is abandoned, or its model is published and evaluated, so that the round's
    line can be printed."""
    if record is None or not record.status.is_over or record.spec.round == 0:
        return False
    return not any(evaluation.is_open for evaluation in record.status.evaluation)


def round_line(record: Record, rounds: int) -> str:
    """The line of a finished round, for example `round 3/10  accepted 3/3  accuracy 0.943
    loss 0.21  worst north accuracy=0.8  6.1 s`."""
    status, number = record.status, record.spec.round
    if status.abandoned is not None:
        return f"round {number}/{rounds}  abandoned ({status.abandoned.reason})"
    accepted = sum(p.state == "Accepted" for p in status.participants)
    words = [f"round {number}/{rounds}", f"accepted {accepted}/{len(status.participants)}"]
    words += measured(status.metrics)
    if status.worst:
        words.append(f"worst {status.worst}")
    missing = [
        f"{p.name} ({p.reason or p.state})" for p in status.participants if p.state != "Accepted"
    ]
    for how, names in (("without", missing), ("quarantined", list(quarantine.left_out(record)))):
        if names:
            more = f" and {len(names) - 5} more" if len(names) > 5 else ""
            words.append(f"{how} {', '.join(names[:5])}{more}")
    if status.started_at is not None and status.published_at is not None:
        words.append(f"{(status.published_at - status.started_at).total_seconds():.1f} s")
    return "  ".join(words)


def measured(metrics: Mapping[str, float]) -> list[str]:
    return [visible.line(f"{name} {value:.4g}") for name, value in sorted(metrics.items())]


def epilogue(training: Training, exchange: Path) -> str:
    """The last lines of a successful training: progress, metrics, duration, path of the model,
    and the comparison with the baselines."""
    status = training.status
    model = status.global_model
    words = [visible.line(f"Succeeded: {status.message}"), *measured(status.metrics)]
    if status.started_at is not None and status.finished_at is not None:
        words.append(f"{(status.finished_at - status.started_at).total_seconds():.1f} s")
    where = f"\nmodel: {exchange / model.path}\ndigest: {model.digest}" if model else ""
    return "\n".join(["  ".join(words) + where, *_list_baselines(training)])


def _list_baselines(training: Training) -> list[str]:
    table = comparison.tabulate(training, comparison.ON_A_SCREEN)
    if table is None:
        return []
    rows = [[visible.line(cell) for cell in row] for row in table.rows]
    lines = columns.align(table.heads, rows) if rows else []
    return ["", f"{table.title}:", *lines, *map(visible.line, table.notes)]
