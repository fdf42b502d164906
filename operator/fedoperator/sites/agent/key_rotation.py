"""Switches the agent to a new key, without a restart."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from fedoperator.common.errors import UsageError
from fedoperator.sites.agent import key_file


@dataclass(slots=True, kw_only=True)
class KeyRotation:
    """Reads the key's file again when the gateway rejects the key in use.

    Until then the agent keeps the old key, so the site stays connected while the coordinator has
    yet to register the new one.

    Args:
        use_key: Makes later requests carry a key.
        format_hint: Says how to register a key.
        last_message: What the site's owner was told last, which is not repeated.
    """

    path: Path
    key: str
    use_key: Callable[[str], None]
    format_hint: Callable[[str], str]
    last_message: str = ""

    def handle_refusal(self) -> str:
        """Switch to the key in the file if it is new. Returns a message for the owner, or ""."""
        try:
            key = key_file.read(self.path, "write 64 random hexadecimal digits into it") or self.key
            message = self.format_hint(key)
        except UsageError as error:
            key, message = self.key, str(error)
        if key != self.key:
            self.key = key
            self.use_key(key)
            return f"switching to the new key in {self.path}"
        is_new, self.last_message = message != self.last_message, message
        return message if is_new else ""
