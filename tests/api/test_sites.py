"""Tests the rules for FederatedSites, and for trainings whose participants have a site."""

from typing import Any

import pytest

from fedoperator.api.validation import validate
from tests.support.api.mistakes.base import a_trainer, participants
from tests.support.api.mistakes.sites import PINNED, with_a_site

KEY = f"sha256:{'7c' * 32}"


def a_site(*, name: Any = "hospital-a", **spec: Any) -> dict[str, Any]:
    return {
        "apiVersion": "fedtrain.dev/v1alpha1",
        "kind": "FederatedSite",
        "metadata": {"name": name},
        "spec": {"keys": [KEY]} | spec,
    }


NAME = "is not a valid name for a site; use at most 40 lower-case letters, digits and -"
WRONG = pytest.mark.parametrize(
    ("document", "ours", "theirs"),
    [
        (
            a_site(keys=["7c" * 32]),
            "is not a SHA-256 of a site's key; write it like sha256:",
            "spec.keys[0] in body should match",
        ),
        (
            a_site(keys=[f"sha256:{digit * 64}" for digit in "123"]),
            "spec.keys: 3 entries",
            "must have at most 2 items",
        ),
        (a_site(keys=[KEY, KEY]), "is already used in spec.keys[0]", "Duplicate"),
        (
            a_site(url="x"),
            "spec.url: no such field; remove it, or use one of invitation, keys, publicKey",
            "unknown field",
        ),
        (a_site(name="1a"), f'metadata.name: "1a" {NAME}', f"metadata.name: 1a {NAME}"),
    ],
    ids=["a key without its kind", "three keys", "a key twice", "an unknown field", "a name"],
)


def test_a_site_whose_only_key_is_revoked_is_valid() -> None:
    assert validate.check_site(a_site(keys=[])) == []


@WRONG
def test_a_mistake_in_a_site_gives_a_clear_error(document: Any, ours: str, theirs: str) -> None:
    (problem,) = validate.check_site(document)
    assert ours in str(problem)


@pytest.mark.apiserver
@WRONG
def test_the_api_server_refuses_the_same_site(
    document: Any, ours: str, theirs: str, kubectl: Any
) -> None:
    words = ("create", "--dry-run=server", "--validate=strict", "-f", "-")
    code, reply = kubectl(*words, document=document)
    assert code == 1
    assert theirs in reply


ITS_OWN = {"site": "hospital-a", "trainer": {"image": PINNED}}
AT_SITES = ({"site": "hospital-a"}, {"site": "bank-b"})
ALLOWED = pytest.mark.parametrize(
    "spec",
    [
        with_a_site(),
        with_a_site(trainer={"image": "none"}),
        with_a_site() | a_trainer(image="digits:1") | participants(ITS_OWN, {}),
        with_a_site() | {"strategy": {"name": "SCAFFOLD"}} | participants(*AT_SITES),
    ],
    ids=["a digest", "no container", "a digest for the site alone", "a scratch of the site"],
)


@ALLOWED
def test_a_participant_at_a_site_is_accepted(spec: Any, a_training: Any) -> None:
    assert validate.check_training(None, a_training(**spec)) == []


@pytest.mark.apiserver
@ALLOWED
def test_the_api_server_accepts_a_participant_at_a_site(
    spec: Any, a_training: Any, kubectl: Any
) -> None:
    words = ("create", "--dry-run=server", "--validate=strict", "-f", "-")
    for document in (a_training(**spec), a_site()):
        code, reply = kubectl(*words, document=document)
        assert code == 0, reply


@pytest.mark.release
@pytest.mark.apiserver
def test_a_thousand_participants_at_sites_are_accepted(a_training: Any, kubectl: Any) -> None:
    variables = [{"name": f"SITE_{n}", "value": "x"} for n in range(10)]
    people = [
        {"name": f"p-{n}", "site": f"hospital-{n}", "trainer": {"image": PINNED, "env": variables}}
        for n in range(1000)
    ]
    document = a_training(**with_a_site() | {"participants": people}, name="sites")
    code, reply = kubectl("create", "--dry-run=server", "-f", "-", document=document)
    assert code == 0, reply
