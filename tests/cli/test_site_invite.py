"""`fedtrain site invite` edits a manifest, into which `run` and `apply` then write the keys."""

import json
import shlex
import shutil

import pytest
import yaml
from cryptography import x509
from cryptography.x509 import verification

from fedoperator.api.site import KeyProposal
from fedoperator.cli import main
from fedoperator.cli.commands.site.invite.reasons import list_changes
from fedoperator.client import apply, invited_sites, manifest
from fedoperator.common.errors import UsageError
from fedoperator.protocol import keys
from fedoperator.protocol.joining import Invitation
from fedtrain.identity.keys import SecretKey
from tests.support.sites.invitations import SEALABLE, a_manifest, a_project, invite, revoke

URL = "--url=https://fed.example.org:8443"
SITES = ("north", "south", "west")
SEALED = (*SITES, URL, "--holders=north,south")


def propose(invitations, **options):
    return {
        name: KeyProposal(
            invitation=keys.hash_key(one.token),
            key=keys.hash_key(keys.generate_key()),
            public_key=SecretKey.generate(name, **options).public.base64,
        )
        for name, one in invitations.items()
    }


def read_roster(file):
    return json.loads(invited_sites.find_roster(manifest.load(str(file))) or "null")


@pytest.mark.parametrize("recipe", ["TextClassification", "TokenClassification", "SFT"])
@pytest.mark.parametrize("rehearsed", [None, 8.0])
def test_sites_replace_the_participants_and_keys_of_a_project(tmp_path, rehearsed, recipe):
    file = a_project(tmp_path, rehearsed, recipe)
    invitations = invite(
        file, *SITES, URL, "--epsilon=3", "--person=mrn", "--purpose=12e4", "--contact=a: #b"
    )
    spec = manifest.load_valid(str(file)).training["spec"]
    assert spec["participants"] == [{"name": name, "site": name} for name in SITES]
    assert spec["privacy"] == {
        "budget": {"epsilon": 3, "delta": 1e-5},
        "noise": "Shared",
        "roster": invited_sites.PENDING,
        "keyHolders": ["north", "south"],
    }
    assert (spec["rounds"], spec["quorum"]["minimum"]) == (60, 3)
    rate = {"learningRate": 0.004} if recipe == "SFT" else {}
    assert spec["strategy"] == {"name": "FedAdam"} | rate
    assert (spec["purpose"], spec["contact"]) == ("12e4", "a: #b")
    assert "# keep workers running between rounds" in file.read_text()
    stored = "".join(path.read_text() for path in tmp_path.rglob("*") if path.is_file())
    assert [one.token in stored for one in invitations.values()] == [False] * 3


@pytest.mark.parametrize("recipe", ["TextClassification", "TokenClassification", "SFT"])
@pytest.mark.parametrize("rehearsed", [None, 8.0])
def test_two_sites_get_local_noise_and_are_told_so(tmp_path, capsys, rehearsed, recipe):
    file = a_project(tmp_path, rehearsed, recipe)
    words = ["site", "invite", "north", "south", URL, "--epsilon=3", "--person=mrn", f"--to={file}"]
    assert main.main(words) == 0
    assert "uses local noise" in capsys.readouterr().out
    spec = manifest.load_valid(str(file)).training["spec"]
    assert spec["privacy"] == {"budget": {"epsilon": 3, "delta": 1e-5}, "noise": "Local"}
    assert spec["evaluation"]["every"] <= spec["rounds"] < 60
    assert not invite(file, "west")["west"].needs_roster
    assert manifest.load_valid(str(file)).training["spec"]["privacy"] == spec["privacy"]


def test_a_minimum_is_written_only_on_request_or_for_secure_aggregation(tmp_path):
    def read_minimum(*words):
        invite(file, *words, "--url=https://127.0.0.1:8443")
        return manifest.load(str(file)).training["spec"]["quorum"].get("minimum")

    file = a_manifest(tmp_path)
    assert [read_minimum("north", "south"), read_minimum("east")] == [None, None]
    assert read_minimum("west", "--minimum=2") == 2
    file = a_manifest(tmp_path)
    assert read_minimum("north", "south", "east", "--holders=north,south") == 3


def test_a_new_budget_leaves_alone_its_rate_and_gives_it_four_epochs(tmp_path):
    invite(file := a_project(tmp_path, None, "SFT"), *SITES, URL, "--epsilon=3", "--person=mrn")
    recipe = manifest.load(str(file)).training["spec"]["recipe"]
    assert (recipe["learningRate"], recipe["epochs"]) == (0.001, 0.4)


def test_a_new_budget_gives_a_language_model_the_same_settings_as_init(tmp_path):
    invite(file := a_project(tmp_path, None, "SFT"), *SITES, URL, "--epsilon=3", "--person=mrn")
    spec = manifest.load_valid(str(file)).training["spec"]
    assert spec["adapters"] == {"aggregation": "FrozenA", "rank": 32}
    assert spec["strategy"] == {"name": "FedAdam", "learningRate": 0.004}
    assert spec["recipe"]["loraLayers"] == 10


@pytest.mark.parametrize(("rehearsed", "sites"), [(None, SITES), (8.0, SITES[:2])])
def test_a_projects_rounds_and_interval_stay_as_the_user_wrote_them(tmp_path, rehearsed, sites):
    with manifest.edit(file := a_project(tmp_path, rehearsed, "SFT")) as found:
        found.training["spec"]["rounds"] = 200
        found.training["spec"]["evaluation"]["every"] = 10
    invite(file, *sites, URL, "--epsilon=3", "--person=mrn")
    spec = manifest.load_valid(str(file)).training["spec"]
    assert (spec["rounds"], spec["evaluation"]["every"]) == (200, 10)


def invite_with_budget(folder, sites=SITES, **written):
    """The spec of a manifest that the user has written, after `invite --epsilon`."""
    recipe = {"name": "SFT", "data": {"files": ["*.jsonl"], "holdOut": 0.1}}
    spec = {
        "rounds": 10,
        "model": {"base": {"hub": "org/llm"}},
        "participants": [{"name": "north", "data": {"claimName": "north"}}],
    }
    spec |= written | {"recipe": recipe | written.get("recipe", {})}
    head = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
    file = a_manifest(folder, yaml.safe_dump(head | {"metadata": {"name": "notes"}, "spec": spec}))
    invite(file, *sites, URL, "--epsilon=3", "--person=mrn")
    return manifest.load_valid(str(file)).training["spec"]


@pytest.mark.parametrize(
    "written",
    [
        {"rounds": 200, "evaluation": {"every": 20}},
        {"rounds": 0},
        {"adapters": {"rank": 16, "aggregation": "Factors"}},
        {"adapters": {"rank": 16}, "recipe": {"loraLayers": 32, "maxTestRecords": 2000}},
        {"evaluation": {"baselines": ["Alone"]}, "recipe": {"steps": 7, "batchSize": 4}},
        {"adapters": {"rank": 4}, "recipe": {"name": "TextClassification", "labels": ["a", "b"]}},
        {"recipe": {"name": "TextClassification", "labels": ["a", "b"], "freezeBase": False}},
    ],
    ids=str,
)
def test_a_budget_keeps_what_the_user_wrote(tmp_path, written):
    spec = invite_with_budget(tmp_path, **written)
    assert [change for change in list_changes(written, spec) if change[1] is not None] == []


def test_shared_noise_changes_what_it_needs_and_adds_nothing_for_a_laptop(tmp_path):
    spec = invite_with_budget(
        tmp_path, adapters={"aggregation": "Product"}, recipe={"batchSize": 4}
    )
    assert (spec["rounds"], spec["adapters"]) == (60, {"aggregation": "FrozenA"})
    assert sorted(spec["recipe"]) == ["data", "maxLength", "name"]


def test_a_budget_keeps_what_the_user_has_changed_in_a_project(tmp_path):
    with manifest.edit(file := a_project(tmp_path, None, "SFT")) as found:
        found.training["spec"]["adapters"]["rank"] = 16
        found.training["spec"]["recipe"] |= {"batchSize": 32, "maxTestRecords": 2000}
    invite(file, *SITES, URL, "--epsilon=3", "--person=mrn")
    spec = manifest.load_valid(str(file)).training["spec"]
    assert spec["adapters"]["rank"] == 16
    assert (spec["recipe"]["batchSize"], spec["recipe"]["maxTestRecords"]) == (32, 2000)


def test_a_site_that_only_evaluates_an_adapter_sends_no_updates(tmp_path, capsys):
    with manifest.edit(file := a_project(tmp_path, None, "SFT")) as found:
        found.training["spec"] |= {"rounds": 0, "evaluation": {}}
    assert main.main(["site", "invite", "east", URL, "--from=tickets", f"--to={file}"]) == 0
    assert "updates" not in capsys.readouterr().out


def test_a_running_study_with_shared_noise_does_not_fall_back_to_local_noise(tmp_path, capsys):
    invite(file := a_project(tmp_path, 3.0), *SITES, URL)
    assert main.main(["site", "invite", "--remove=west", "--epsilon=3", f"--to={file}"]) == 1
    assert "needs 3 sites" in capsys.readouterr().err


@pytest.mark.parametrize("sites", [SITES[:2], SITES], ids=len)
def test_a_manifest_with_a_budget_needs_no_scratch_volumes_for_its_sites(tmp_path, sites):
    file, budget = a_project(tmp_path, None), {"budget": {"epsilon": 2, "delta": 1e-6}}
    with manifest.edit(file) as found:
        found.training["spec"]["privacy"] = budget
        del found.training["spec"]["keep"]  # which ranks scores that now stay at the sites
    assert len(invite(file, *sites, URL, "--person=mrn")) == len(sites)
    assert manifest.load_valid(str(file)).training["spec"]["privacy"] == budget


@pytest.mark.parametrize(
    ("budget", "cause"), [("{epsilon: 2, delta: 0.00001}", "scratch"), ("3", "privacy.budget")]
)
def test_a_budget_that_stays_invalid_changes_nothing(tmp_path, capsys, budget, cause):
    file = a_manifest(tmp_path, text := f"{SEALABLE}  privacy: {{budget: {budget}}}\n")
    assert main.main(["site", "invite", "south", URL, "--epsilon=3", f"--to={file}"]) == 1
    assert cause in capsys.readouterr().err
    assert file.read_text() == text


def test_a_container_is_offered_only_with_an_image_which_is_remembered(tmp_path, capsys):
    file, image = a_project(tmp_path, None), "images.example.org:5000/fedtrain-recipes:1"

    def print_invitation(*words):
        assert main.main(["site", "invite", *words, URL, f"--to={file}"]) == 0
        return capsys.readouterr().out.replace("\\\n", "").splitlines()

    assert "podman" not in str(print_invitation("north"))
    for words in (("south", f"--site-image={image}"), ("west",)):
        plain, contained = (shlex.split(one) for one in print_invitation(*words) if "--join" in one)
        assert contained[-len(plain) - 1 :] == [image, *plain]
    assert "podman" not in str(print_invitation("east", "--site-image="))


def test_a_fourth_site_and_a_replaced_key_make_a_new_roster(tmp_path):
    file = a_project(tmp_path, 3.0)
    first = propose(invite(file, *SITES, URL))
    invited_sites.register(file, first)
    old = read_roster(file)
    again = propose(invite(file, "east", "--replace=west", "--from=tickets"))
    invited_sites.register(file, first | {"east": again["east"]})
    assert manifest.load(str(file)).read_sites()["west"].keys == []
    assert read_roster(file) is None
    invited_sites.register(file, again)
    new_keys = {name: one.public_key for name, one in again.items()}
    assert read_roster(file) == old | {"keys": old["keys"] | new_keys, "minimum": 4}
    training = manifest.load_valid(str(file)).training
    assert (training["metadata"]["name"], training["spec"]["model"]["from"]) == (
        "tickets-2",
        "tickets",
    )

    invite(file, "--remove=east")
    assert sorted(read_roster(file)["keys"]) == list(SITES)
    assert manifest.load(str(file)).read_sites()["east"].keys == []


def test_a_used_invitation_never_restores_a_key(tmp_path):
    file = a_manifest(tmp_path)
    proposals = propose(invite(file, *SEALED))
    invited_sites.register(file, proposals)
    revoke(file, "north")
    assert invited_sites.register(file, proposals) == []
    assert manifest.load(str(file)).read_sites()["north"].keys == []


def test_the_keys_of_a_rehearsal_enter_no_roster(tmp_path):
    file = a_manifest(tmp_path)
    with pytest.raises(UsageError, match="north has a throwaway key"):
        invited_sites.register(file, propose(invite(file, *SEALED), rehearsal=True))


def test_renewing_the_certificate_keeps_the_manifest_and_needs_the_same_ca(tmp_path, capsys):
    file = a_manifest(tmp_path)
    invited_sites.register(file, propose(invite(file, *SEALED)))
    paths = file, tmp_path / "gateway-tls/ca.crt", tmp_path / "gateway-tls/tls.crt"
    before = [path.read_text() for path in paths]
    invite(file)
    assert [path.read_text() in before for path in paths] == [True, True, False]
    assert main.main(["site", "invite", f"--to={file}", f"--ca={paths[2]}"]) == 1
    assert "renewal would lock the sites out" in capsys.readouterr().err
    shutil.rmtree(tmp_path / "gateway-tls")
    assert main.main(["site", "invite", "east", f"--to={file}"]) == 1
    assert "a new CA would lock out" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "cause"),
    [
        (SITES, "--url is missing"),
        ((*SITES, "--url=http://localhost"), "use https"),
        (("north", "north", URL), "named twice"),
        (("north", "south", URL, "--holders=north,south"), "needs 3 sites"),
        (("a", "b", "c", URL, "--holders=a,b"), "invite north too"),
        ((*SITES, URL, "--holders=north,east"), "east is not a site"),
        ((*SITES, URL, "--norm-bound=1"), "is for --holders"),
        ((*SEALED, "--epsilon=3", "--norm-bound=1"), "without shared noise"),
        ((*SEALED, "--norm-bound=0"), "normBound"),
        ((*SEALED, "--norm-bound=nan"), "normBound"),
        ((*SEALED, "--minimum=4"), "quorum.minimum"),
        ((*SEALED, "--colluders=1"), "is for shared noise"),
        ((*SEALED, "--epsilon=3", "--colluders=3"), "use 1 to 2"),
        (("north", "south", URL, "--epsilon=3", "--colluders=1"), "needs 3 sites"),
        (("north", URL, "--site-image=--privileged"), "is not an image"),
        (("north", URL, "--site-image=recipes; id"), "is not an image"),
        ((*SEALED, "--replace=east"), "has no site east"),
        ((*SEALED, "--ca=missing.pem"), "No such file"),
    ],
)
def test_a_mistake_is_named_and_changes_nothing(tmp_path, capsys, words, cause):
    before = (file := a_manifest(tmp_path)).read_text()
    assert main.main(["site", "invite", *words, f"--to={file}"]) == 1
    assert cause in capsys.readouterr().err
    assert (file.read_text(), list(tmp_path.iterdir())) == (before, [file])


def test_an_invitation_survives_a_mail_but_no_change(tmp_path):
    (invitation,) = invite(a_manifest(tmp_path), "north", URL).values()
    text = invitation.to_text()
    assert Invitation.from_text(f" {text[:70]}\r\n{text[70:]}\n") == invitation
    for at, old in enumerate(text):
        for damaged in (text[:at], text[:at] + "ab"[old == "a"] + text[at + 1 :]):
            with pytest.raises(UsageError, match="incomplete or was altered"):
                Invitation.from_text(damaged)


def test_nobody_waits_for_an_expired_invitation(tmp_path):
    invite(file := a_manifest(tmp_path), "north", URL, "--expires=0s")
    with pytest.raises(UsageError, match="invitation of north has expired"):
        invited_sites.describe_wait(manifest.load(str(file)), file)


@pytest.mark.promise
def test_a_budget_asks_who_is_one_person(tmp_path, capsys):
    file = a_project(tmp_path, None)
    assert main.main(["site", "invite", *SITES, URL, "--epsilon=3", f"--to={file}"]) == 1
    assert "--one-record-per-person" in capsys.readouterr().err
    assert len(invite(file, *SITES, URL, "--epsilon=3", "--one-record-per-person")) == 3


def test_another_url_keeps_the_old_name_and_another_ca_gets_a_warning(tmp_path, capsys):
    file = a_manifest(tmp_path)
    invite(file, *SEALED, "--ca=system")
    invited_sites.register(file, propose(invite(file, *SITES, "--ca=own")))
    invite(file, "--url=https://new.example.org")
    ca, leaf = (
        x509.load_pem_x509_certificate((tmp_path / "gateway-tls" / name).read_bytes())
        for name in ("ca.crt", "tls.crt")
    )
    strict = verification.PolicyBuilder().store(verification.Store([ca]))
    for host in ("fed.example.org", "new.example.org"):
        assert strict.build_server_verifier(x509.DNSName(host)).verify(leaf, []) == [leaf, ca]
    assert main.main(["site", "invite", f"--to={file}", "--ca=system"]) == 0
    assert "north, south, west still trust" in capsys.readouterr().out


@pytest.mark.parametrize("first", [(), ("--remove=east",)], ids=["invited", "removed"])
def test_an_invited_site_can_be_added_by_hand_instead(tmp_path, first):
    file = a_manifest(tmp_path)
    proposals = propose(invite(file, "east", *SEALED))
    applied = manifest.load(str(file)).read_sites()["east"]
    invite(file, *first)
    (tmp_path / "east.pub").write_text((own := SecretKey.generate("east").public).line)
    by_hand = f"--key={keys.hash_key('k')}", f"--public-key={tmp_path}/east.pub"
    assert main.main(["site", "add", "east", f"--to={file}", *by_hand]) == 0
    invite(file)
    invited_sites.register(file, proposals)
    (written,) = tmp_path.glob("roster-*.json")
    assert json.loads(written.read_text())["keys"]["east"] == own.base64
    assert not apply.is_outdated(manifest.load(str(file)).read_sites()["east"], applied)
