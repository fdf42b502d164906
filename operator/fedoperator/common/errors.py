"""The error that commands and notebooks report to their users."""


class UsageError(Exception):
    """A request that cannot be carried out. The message is shown as is, without a traceback."""
