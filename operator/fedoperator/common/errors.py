"""The errors that commands and notebooks report to their users."""


class UsageError(Exception):
    """A request that cannot be carried out. The message is shown as is, without a traceback."""


class FieldError(UsageError):
    """A mistake that the page shows beside the input `field`."""

    def __init__(self, field: str, message: str) -> None:
        super().__init__(message)
        self.field = field


class OptionError(UsageError):
    """A mistake in the value of `--option`. A form shows `problem` beside that input."""

    def __init__(self, option: str, problem: str) -> None:
        super().__init__(f"--{option} {problem}")
        self.option = option
        self.problem = problem


class UnusableFileError(UsageError):
    """A file that cannot be used. A caller whom the remedy does not suit shows only `cause`."""

    def __init__(self, cause: str, remedy: str, detail: str = "") -> None:
        suffix = f" ({detail})" if detail else ""
        super().__init__(f"{cause}; {remedy}{suffix}")
        self.cause = f"{cause}{suffix}"
        self.remedy = remedy


class UnreadableError(Exception):
    """A file cannot be used. The message is meant for the user."""
