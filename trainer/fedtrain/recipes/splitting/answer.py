"""Reads the request of `fedtrain init`, and writes its answer or the error."""

import dataclasses
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

from fedtrain.contract import splitting
from fedtrain.errors import FedtrainError
from fedtrain.recipes.data import remedies
from fedtrain.recipes.splitting.discovery import SplitError, UnnamedPersonError


def answer_request(folder: Path, work: Callable[[dict[str, Any]], Any]) -> int:
    """Give `work` the request in `folder`, write the result there, and return the exit code."""
    request = json.loads((folder / splitting.REQUEST_FILE).read_bytes())
    try:
        with remedies.for_command("init"):
            result = work(request)
        answer = result if isinstance(result, dict) else dataclasses.asdict(result)
    except UnnamedPersonError as error:
        answer = {"error": str(error), "person": error.column}
    except SplitError as error:
        answer = {"error": str(error), "flags": error.flags}
    except FedtrainError as error:
        answer = {"error": str(error)}
    except OSError as error:
        where = error.filename or ", ".join(request.get("files", ())) or folder
        answer = {"error": f"{where}: {error.strerror}"}
    except KeyboardInterrupt:
        return 130
    (folder / splitting.RESULT_FILE).write_text(json.dumps(answer), encoding="utf-8")
    return 0
