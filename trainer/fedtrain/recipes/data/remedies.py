"""Words the readers' warnings and remedies, for a manifest or for the command that is running."""

import os
from contextvars import ContextVar, Token
from typing import Literal

from fedtrain.contract import TRIAL_ENV, DataFacts, Note

Command = Literal["manifest", "init", "predict", "consent", "form"]

_command: ContextVar[Command | None] = ContextVar("command", default=None)


class Caution(str):
    """A remark on a record that becomes a warning in the log."""


def mark_warning(text: str, facts: DataFacts | None = None) -> Note:
    return Note(f"warning: {text}", facts, is_warning=True)


def is_warning(line: str) -> bool:
    return isinstance(line, Note) and line.is_warning


def warn(source: str, text: str) -> Note:
    """A warning about the files or the setting that the field `source` names."""
    return mark_warning(f"{source}: {text}", DataFacts(warnings=1))


def for_command(command: Command) -> Token[Command | None]:
    """Within the block, remedies name the options of `fedtrain COMMAND`, or an owner's form."""
    return _command.set(command)


def choose(manifest: str, **by_command: str) -> str:
    """The wording for the running command, if it has one of its own."""
    return by_command.get(_command.get() or "", manifest)


def choose_label_remedy(manifest: str) -> str:
    """What to do about an unknown label. A trial may come from the page or from a terminal."""
    form, flag = "map it under “Your words for the labels”", "with --map-label WORD=LABEL"
    usual = f"{form} or {flag}" if os.environ.get(TRIAL_ENV) else manifest
    return choose(usual, form=form, consent=f"map it {flag}")


def name_encoding() -> str:
    return choose("recipe.data.encoding", init="--encoding", predict="--encoding")


def set_encoding() -> str:
    """How to state the files' encoding, in words that its value follows."""
    return choose(
        "set recipe.data.encoding (at a site, --encoding) to",
        init="set --encoding to",
        predict="set --encoding to",
        consent="set --encoding to",
        form="set the encoding in this form to",
    )


def name_column(role: str) -> str:
    """Where to name the column for a role, with a preposition."""
    return choose(f"in recipe.data.columns.{role}", init=f"with --{role}")
