import numpy as np
import pytest

from fedtrain.errors import ContractError
from fedtrain.participant.submit_checks import clean_metrics, parse_samples


@pytest.mark.parametrize("samples", [8, 8.0, np.float32(8), np.int64(8)])
def test_any_whole_number_is_a_number_of_samples(samples: float) -> None:
    assert parse_samples(samples) == 8


def test_a_metric_without_a_name_is_left_out(capsys: pytest.CaptureFixture[str]) -> None:
    assert clean_metrics(0.5) == {}
    assert "ignoring metrics, which is a float; pass a dict" in capsys.readouterr().err


@pytest.mark.parametrize("samples", [8.5, float("nan"), float("inf"), 10**400, "8", None, True, -1])
def test_other_values_are_refused(samples: object) -> None:
    with pytest.raises(ContractError, match="samples="):
        parse_samples(samples)
