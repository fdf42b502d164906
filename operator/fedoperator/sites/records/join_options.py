"""The options of `fedtrain site run` that a site remembers once it has joined."""

from pathlib import Path

from fedoperator.api.base import StatusModel
from fedoperator.common.errors import UsageError
from fedtrain.common.atomic import replace_file

FILE = "options.json"


class JoinOptions(StatusModel):
    """--yes is left out, so it is never implied. `url` is the gateway's latest address."""

    url: str | None = None
    scripts: str | None = None
    jobs: int | None = None
    resident: str | None = None


def read(root: Path) -> JoinOptions:
    """The options of the agent in `root`. Raises UsageError and OSError."""
    path = root / FILE
    try:
        return JoinOptions.model_validate_json(path.read_bytes())
    except FileNotFoundError:
        return JoinOptions()
    except ValueError as error:
        raise UsageError(f"{path} is damaged; delete it, and pass the options again") from error


def write(root: Path, options: JoinOptions) -> None:
    replace_file(root / FILE, options.model_dump_json(), durable=True)
