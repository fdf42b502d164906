"""The API and the SDK offer exactly the codecs in the contract's table, with the same defaults."""

import pytest

from fedoperator.api.aggregation import Compression, codec_settings
from fedtrain.contract import CODECS
from fedtrain.files.codecs import create_codec


def list_choices(field: str) -> list[str]:
    return Compression.model_json_schema()["properties"][field]["anyOf"][0]["enum"]


def test_updates_may_use_every_codec_and_patches_the_dense_ones() -> None:
    assert list_choices("codec") == list(CODECS)
    assert list_choices("download") == [name for name, info in CODECS.items() if info.is_dense]


@pytest.mark.parametrize("name", CODECS)
def test_the_operator_fills_in_the_defaults_of_the_sdk(name: str) -> None:
    assert codec_settings(name) == create_codec({"name": name}).document
