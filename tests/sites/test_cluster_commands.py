"""Tests `fedtrain consent`, `fedtrain allowlist` and `fedtrain site add` on a cluster."""

import json
import uuid
from typing import Any

import pytest

from fedoperator.cli import main
from fedoperator.protocol import keys
from fedoperator.runtime import roster_terms
from tests.support.kubectl import Kubectl
from tests.support.sites.consent_answers import answers, on_a_terminal
from tests.support.sites.offers import a_consent

pytestmark = pytest.mark.apiserver

NAME = "digits.hospital-a"
FIRST, SECOND, THIRD = (keys.hash_key(key) for key in "abc")


@pytest.fixture
def home(kubectl: Kubectl) -> list[str]:
    """The options that select a new namespace of the tests' API server."""
    namespace = f"t-{uuid.uuid4().hex[:8]}"
    assert kubectl("create", "namespace", namespace)[0] == 0
    return [f"--kubeconfig={kubectl.kubeconfig}", f"--namespace={namespace}"]


def ask(kubectl: Kubectl, home: list[str], name: str = NAME, **changes: Any) -> Any:
    """Make a request for consent, as the agent does, and return it."""
    asked = a_consent(**changes).spec.allow.to_dict()
    document = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedConsent"}
    code, said = kubectl(
        "create", "-f", "-", home[1], document={**document, "metadata": {"name": name}}
    )
    assert code == 0, said
    status = json.dumps({"status": {"asked": asked}})
    kind = ("--subresource=status", "--type=merge", f"--patch={status}")
    code, said = kubectl("patch", "fedc", name, home[1], *kind)
    assert code == 0, said
    return asked


@pytest.mark.promise
def test_the_owner_allows_with_a_claim_and_then_refuses(kubectl, home, monkeypatch, capsys):
    asked = ask(kubectl, home)
    assert main.main(["consent", NAME, *home, "--data=CT scans"]) == 1
    assert "--data 'CT scans' is not the name of a claim" in capsys.readouterr().err
    answers(monkeypatch, "y\n")
    options = ["--data=ct-scans", "--until=2999-06-30"]
    assert main.main(["consent", NAME, *home, *options]) == 0
    said = capsys.readouterr().out
    assert "The coordinator asks this cluster to consent to" in said
    assert "the claim ct-scans, read-only at /data" in said
    assert f"{NAME} is allowed until 2999-06-30" in said
    assert main.main(["describe", NAME, *home]) == 0
    assert "Consent:     allowed until 2999-06-30" in capsys.readouterr().out
    assert main.main(["logs", NAME, *home]) == 1
    assert "has no pods now" in capsys.readouterr().err
    spec = kubectl.read("fedc", NAME, home[1])["spec"]
    assert spec["allow"] == {**asked, "until": "2999-06-30T23:59:59Z", "counts": True}
    assert spec["give"]["data"]["claimName"] == "ct-scans"
    (entry,) = kubectl.read("feda", "fedtrain-allowed", home[1])["spec"]["consents"]
    assert (entry["name"], entry["image"]) == (NAME, asked["image"])
    assert (entry["readOnlyClaims"], entry["writableClaims"]) == (["ct-scans"], [])

    assert main.main(["consent", NAME, *home, "--refuse"]) == 0
    spec = kubectl.read("fedc", NAME, home[1])["spec"]
    assert ("allow" in spec, spec["refuse"]) == (False, asked["training"])
    assert kubectl.read("feda", "fedtrain-allowed", home[1])["spec"]["consents"] == []


def test_a_second_training_is_compared_with_the_first(kubectl, home, monkeypatch, capsys):
    roster, other = json.dumps({"holders": [], "keys": {}, "minimum": 3}), "more.hospital-a"
    own = roster_terms.read_fingerprint(roster.encode())
    secret = ("create", "secret", "generic", "own", f"--from-literal=roster.json={roster}")
    assert kubectl(*secret, home[1])[0] == 0
    ask(kubectl, home, roster=own, budget={"epsilon": 3, "delta": 1e-5})
    monkeypatch.setattr("builtins.input", lambda _: "y")
    assert main.main(["consent", NAME, *home, "--data=ct-scans", "--identity=own"]) == 0
    assert "WARNING" not in capsys.readouterr().out
    image = f"registry.example.com/digits@sha256:{'5' * 64}"
    ask(kubectl, home, other, training="5f0c1d2e-0000", image=image, roster="7" * 32)
    with on_a_terminal(monkeypatch):
        for command in ("describe", "consent"):
            assert main.main([command, other, *home]) == 0
            said = " ".join(capsys.readouterr().out.split())
            assert f"since your last consent ({NAME})" in said
            assert "The privacy budget is gone" in said
            assert "The image is now" in said
    assert f"Your site has accepted the roster {own}, not {'7' * 32}" in said
    give = kubectl.read("fedc", other, home[1])["spec"]["give"]
    assert (give["data"]["claimName"], give["identity"]) == ("ct-scans", {"secretName": "own"})


def test_a_check_while_the_question_is_open_does_not_lose_the_answer(kubectl, home, monkeypatch):
    def check_and_agree(_: str) -> str:
        status = json.dumps({"status": {"check": {"id": "check-1", "state": "Passed"}}})
        kind = ("--subresource=status", "--type=merge", f"--patch={status}")
        assert kubectl("patch", "fedc", NAME, home[1], *kind)[0] == 0
        return "y"

    asked = ask(kubectl, home)
    monkeypatch.setattr("builtins.input", check_and_agree)
    assert main.main(["consent", NAME, *home]) == 0
    assert kubectl.read("fedc", NAME, home[1])["spec"]["allow"]["image"] == asked["image"]


@pytest.mark.promise
@pytest.mark.parametrize("end", ["deleted", "over"])
def test_an_update_removes_a_consent_that_is(kubectl, home, monkeypatch, end):
    ask(kubectl, home)
    answers(monkeypatch, "y\n")
    assert main.main(["consent", NAME, *home]) == 0
    assert kubectl.read("feda", "fedtrain-allowed", home[1])["spec"]["consents"]
    over = json.dumps({"spec": {"allow": {"until": "2020-06-30T00:00:00Z"}}})
    verb = ("delete",) if end == "deleted" else ("patch", "--type=merge", f"--patch={over}")
    assert kubectl(*verb, "fedc", NAME, home[1])[0] == 0
    assert main.main(["allowlist", *home]) == 0
    assert kubectl.read("feda", "fedtrain-allowed", home[1])["spec"]["consents"] == []


def test_a_missing_request_is_refused_with_the_names_of_the_others(kubectl, home, capsys):
    ask(kubectl, home)
    assert main.main(["consent", "digits.north", *home]) == 1
    assert f"has no request 'digits.north'; its requests: {NAME}" in capsys.readouterr().err


def test_a_site_gets_at_most_two_keys(kubectl, home, capsys):
    def add(key: str) -> tuple[int, Any]:
        code = main.main(["site", "add", "hospital-a", f"--key={key}", *home])
        return code, kubectl.read("feds", "hospital-a", home[1])["spec"]["keys"]

    assert add(FIRST) == (0, [FIRST])
    assert add(FIRST) == (0, [FIRST])
    assert add(SECOND) == (0, [FIRST, SECOND])
    assert add(THIRD) == (1, [FIRST, SECOND])
    assert "has two keys already; `kubectl edit feds hospital-a` removes one" in (
        capsys.readouterr().err
    )
    assert main.main(["site", "add", "hospital-b", "--key=abc", *home]) == 1
    assert "spec.keys[0]" in capsys.readouterr().err


def test_an_invited_site_allows_nothing_before_it_has_the_roster(
    kubectl, home, monkeypatch, capsys
):
    ask(kubectl, home, roster=roster_terms.read_fingerprint(b"{}"))
    secret = "secret", "generic", "fedtrain-identity", "--from-literal=key=k"
    assert kubectl("create", *secret, home[1])[0] == 0
    answers(monkeypatch, "y\n")
    assert main.main(["consent", NAME, *home, "--data=scans"]) == 1
    assert "accept the roster first" in capsys.readouterr().err
    assert not kubectl.read("fedc", NAME, home[1]).get("spec", {}).get("allow")
    accepted = json.dumps({"stringData": {"roster.json": "{}"}})
    assert kubectl("patch", "secret", "fedtrain-identity", home[1], f"--patch={accepted}")[0] == 0
    answers(monkeypatch, "y\n")
    assert main.main(["consent", NAME, *home, "--data=scans"]) == 0
