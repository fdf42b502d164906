"""The errors that commands and notebooks report to their users."""


class UsageError(Exception):
    """A request that cannot be carried out. The message is shown as is, without a traceback."""


class UnreadableError(Exception):
    """A file cannot be used. The message is meant for the user."""
