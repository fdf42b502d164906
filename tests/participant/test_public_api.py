"""The names and parameters that training scripts use, which a release must not change."""

import dataclasses
import inspect
import subprocess
import sys

import pytest

import fedtrain
from fedtrain import errors


def test_fedtrain_exports_exactly_the_sdk() -> None:
    names = [
        "LabelCounts",
        "Round",
        "Strategy",
        "__version__",
        "adapter_rank",
        "base_model",
        "data_dir",
        "rounds",
    ]
    assert fedtrain.__all__ == names
    assert all(callable(getattr(fedtrain, name)) for name in names if name != "__version__")
    with pytest.raises(AttributeError):
        _ = fedtrain.Session


def test_hf_exports_its_three_functions() -> None:
    from fedtrain import hf

    assert hf.__all__ == ["measured", "train_across_rounds", "train_each_round"]


def test_a_round_has_exactly_the_documented_members() -> None:
    members = {*vars(fedtrain.Round), *(field.name for field in dataclasses.fields(fedtrain.Round))}
    assert {name for name in members if not name.startswith("_")} == {
        *("number", "participant", "parameters", "seed", "deadline", "state", "unit", "final"),
        *("scratch", "submit", "train_privately", "private", "attach", "resume", "step", "alive"),
        *("gradient_terms", "proximal_term", "personal_gradients", "report"),
    }


@pytest.mark.parametrize(
    ("function", "parameters"),
    [
        (fedtrain.rounds, "model optimizer evaluate files personal personal_optimizer"),
        (fedtrain.Round.submit, "self samples metrics steps learning_rate momentum"),
        (fedtrain.Round.resume, "self every parts"),
        (
            fedtrain.Round.private,
            "self model optimizer data patients batch epochs steps microbatch",
        ),
        (
            fedtrain.Round.train_privately,
            "self model optimizer data loss patients batch epochs steps scheduler microbatch",
        ),
    ],
)
def test_parameters_keep_their_names(function, parameters: str) -> None:
    assert list(inspect.signature(function).parameters) == parameters.split()


@pytest.mark.parametrize("name", ["ContractError", "DataError", "ExchangeError", "TryAgain"])
def test_every_error_is_a_fedtrain_error(name: str) -> None:
    assert issubclass(getattr(errors, name), errors.FedtrainError)


def test_importing_fedtrain_loads_neither_torch_nor_numpy() -> None:
    code = "import sys, fedtrain; print({'torch', 'numpy'} & set(sys.modules))"
    assert subprocess.check_output([sys.executable, "-c", code], text=True, timeout=60) == "set()\n"
