from pathlib import Path

import pytest

from fedoperator.api.training import TrainingSpec
from fedoperator.cli.commands.plan import model_size
from fedoperator.common.errors import UsageError
from tests.support.rounds.simulator import a_spec


def test_an_error_names_the_option_that_gave_the_path(tmp_path: Path) -> None:
    model = {"claimName": "weights", "path": "base"}
    spec = TrainingSpec.model_validate(a_spec(model=model))
    with pytest.raises(UsageError, match=f"^--claim weights: {tmp_path}/base: No such file"):
        model_size.resolve(spec, None, None, {"weights": tmp_path})
    with pytest.raises(UsageError, match=f"^--model: {tmp_path}/other: No such file"):
        model_size.resolve(spec, tmp_path / "other", None, {"weights": tmp_path})
