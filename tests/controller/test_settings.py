"""Tests the operator's environment variables, and the format of the operator's log lines."""

import logging

import pytest

from fedoperator.common.logfmt import LogfmtFormatter
from fedoperator.controller.settings import Settings, read_name_servers

IMAGE = {"FEDTRAIN_CONTROLLER_IMAGE": "fedtrain/controller:1"}


def test_only_the_image_has_to_be_named():
    settings = Settings.from_environment(IMAGE)
    assert settings.controller_image == "fedtrain/controller:1"
    assert settings.namespace == ""
    assert settings.port == 8080
    assert settings.lease_namespace == "default"


def test_two_processes_on_one_machine_are_two_candidates():
    first, second = Settings.from_environment(IMAGE), Settings.from_environment(IMAGE)
    assert first.identity != second.identity


def test_the_lease_is_in_the_watched_namespace_by_default():
    watched = {**IMAGE, "FEDTRAIN_NAMESPACE": "team"}
    assert Settings.from_environment(watched).lease_namespace == "team"
    said = {**watched, "FEDTRAIN_LEASE_NAMESPACE": "system"}
    assert Settings.from_environment(said).lease_namespace == "system"


@pytest.mark.parametrize(
    ("name", "value", "sentence"),
    [
        ("CONTROLLER_IMAGE", " ", "FEDTRAIN_CONTROLLER_IMAGE is not set"),
        ("PORT", "http", "'http' is not a whole number from 0 to 65535; leave it out for 8080"),
        ("PORT", "70000", "0 to 65535"),
        ("WORKERS", "0", "from 1 to 64"),
        ("JOB_RETENTION", "1d", "'1d' is not a duration like 24h"),
        ("LOG_LEVEL", "loud", "'LOUD' is not one of DEBUG, INFO, WARNING, ERROR"),
    ],
)
def test_a_wrong_variable_is_named_with_a_remedy(name, value, sentence):
    with pytest.raises(ValueError, match=f"FEDTRAIN_{name}") as caught:
        Settings.from_environment({**IMAGE, f"FEDTRAIN_{name}": value})
    assert sentence in str(caught.value)


def test_a_message_is_one_line_of_keys_and_values():
    fields = {"training": "digits", "said": 'no "quota"\nleft', "empty": ""}
    record = logging.makeLogRecord({"msg": "look failed", "name": "x", **fields})
    line = LogfmtFormatter().format(record)
    assert "\n" not in line
    assert 'msg="look failed" training=digits said="no \\"quota\\"\\nleft" empty=""' in line


def test_a_traceback_stays_on_its_line():
    try:
        raise KeyError("uid")
    except KeyError as error:
        record = logging.makeLogRecord({"exc_info": (KeyError, error, error.__traceback__)})
    line = LogfmtFormatter().format(record)
    assert "\n" not in line
    assert "KeyError: 'uid'" in line


def test_name_servers_are_those_that_others_can_reach(tmp_path):
    resolver = tmp_path / "resolv.conf"
    resolver.write_text(
        "# nameserver 10.0.0.9\nsearch default.svc\nnameserver 10.96.0.10\nnameserver 127.0.0.53\n"
        "nameserver fe80::1%eth0\nnameserver nonsense\noptions ndots:5\n"
    )
    assert read_name_servers(resolver) == ("10.96.0.10", "fe80::1")
    assert read_name_servers(tmp_path / "missing") == ()
