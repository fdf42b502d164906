"""A form saves what the same flags would save, and only for the request that was shown."""

import asyncio
import functools
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from aiohttp.test_utils import TestClient, TestServer

from fedoperator.api import recipe
from fedoperator.api.consent import ConsentSpec, MetricsFilter
from fedoperator.api.consent_status import CheckReport
from fedoperator.cli import main
from fedoperator.cli.commands.ui.guard import Guard
from fedoperator.cli.commands.ui.server import Server
from fedoperator.cli.commands.ui.target import Target
from fedoperator.common.errors import UsageError
from fedoperator.owner import choices
from fedoperator.owner.actions import Actions
from fedoperator.owner.folder_site import FolderSite
from fedoperator.owner.form import request_form
from fedoperator.owner.state.reader import FolderReader
from fedoperator.report.html.forms import Live
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.consent.context import Coordinator
from fedoperator.sites.agent.consent.file_store import FileConsentStore
from fedoperator.sites.records.audit import log
from fedoperator.sites.records.consent.script_digests import SiteScripts
from tests.support.sites.consent_answers import NAME, answers
from tests.support.sites.offers import NOW, an_offer

pytestmark = pytest.mark.promise

BUDGET = {"budget": {"epsilon": 3, "delta": 1e-5, "rounds": 5}}
UNTIL = "2999-01-31"


def a_recipe():
    spec = recipe.Recipe(
        name="TextClassification", data={"files": ["a.csv"]}, labels=["heart", "skin"]
    )
    command = recipe.build_command(spec.name)
    return an_offer(BUDGET, command=command, args=spec.build_arguments(None, lora=False))


class Page(Actions):
    """The buttons, and the agent's store in the same folder."""

    consents: FileConsentStore


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Actions]:
    for name in ("scripts", "data", "base"):
        (tmp_path / name).mkdir()
    (tmp_path / "scripts/train.py").write_text("print(1)")
    rows = "".join(f"{n},a{n},b{n},heart\n" for n in range(150))  # enough people for a budget
    (tmp_path / "data/a.csv").write_text(f"id,text,Befund,label\n{rows}")
    out = tmp_path / "out"
    consents = FileConsentStore(out / "consents", scripts=SiteScripts(tmp_path / "scripts", out))
    consents.check(an_offer(), NOW)
    with RunDir(out).lock():  # as a running agent does
        page = Page(FolderSite(out), FolderReader(out))
        page.consents = consents
        yield page


def fill(site: Actions, name: str = NAME, *, on_cluster=False, **typed: object) -> dict[str, str]:
    """The form as the page shows it now, with the `typed` values."""
    consents = site.consents.read_all()
    form = request_form.build(consents[name], consents.values(), on_cluster=on_cluster)
    values = {field.name: field.value for field in form.fields}
    edits = {key.replace("_", "-"): str(value) for key, value in typed.items()}
    assert edits.keys() <= values.keys()
    return {"name": name, "training": form.training, "shown": form.shown, **values, **edits}


def edit_script(consents: FileConsentStore, name: str = "train.py") -> None:
    (consents.scripts.folder / name).write_text("print(2)")
    consents.check(an_offer(), NOW)


def move_gateway(consents: FileConsentStore) -> None:
    consents.coordinator = Coordinator(url="https://other.example")
    consents.check(an_offer(), NOW)


def keep_scripts_running(consents: FileConsentStore) -> None:
    consents.resident = "10m"
    consents.check(an_offer(), NOW)


CHANGES = {
    "command": lambda consents: consents.check(an_offer(command=["python", "other.py"]), NOW),
    "variable": lambda consents: consents.check(an_offer(env=[]), NOW),
    "tensors": lambda consents: consents.check(an_offer({"exclude": ()}), NOW),
    "budget": lambda consents: consents.check(an_offer(BUDGET), NOW),
    "training": lambda consents: consents.check(an_offer({"uid": "4f0c1d2e-1111"}), NOW),
    "script": edit_script,
    "new script": lambda consents: edit_script(consents, "numpy.py"),
    "coordinator": move_gateway,
    "resident": keep_scripts_running,
    "refusal": lambda consents: consents.save(NAME, ConsentSpec(refuse=an_offer().task.uid)),
    "metrics": lambda consents: consents.save(NAME, ConsentSpec(leaves=MetricsFilter(metrics=[]))),
}


@pytest.mark.thorough
@pytest.mark.parametrize("click", [Actions.allow, Actions.start_trial])
@pytest.mark.parametrize("change", CHANGES)
def test_a_click_on_a_request_that_has_changed_does_nothing(site, click, change):
    shown = fill(site)
    CHANGES[change](site.consents)
    before = site.consents.read(NAME)
    with pytest.raises(request_form.ChangedRequestError):
        click(site, shown)
    assert site.consents.read(NAME) == before
    click(site, fill(site))
    spec = site.consents.read(NAME).spec
    assert (spec.check or spec).allow.replace(until=None, counts=None) == before.status.asked


def test_a_trial_and_the_next_round_are_no_change(site):
    shown = fill(site)
    site.start_trial(shown)
    site.consents.update_status(NAME, check=CheckReport(id="check-1"))
    site.consents.check(an_offer({"round": 4}), NOW)
    assert "is allowed until" in site.allow(shown)


def test_refusing_is_bound_to_the_training_and_withdrawing_to_nothing(site):
    shown = fill(site)
    site.allow(shown)
    CHANGES["training"](site.consents)
    with pytest.raises(request_form.ChangedRequestError):
        site.refuse(shown)
    site.withdraw({"name": NAME})
    assert site.consents.read(NAME).spec.allow is None


@pytest.mark.thorough
def test_the_fields_save_what_the_flags_save(site, tmp_path, monkeypatch):
    site.consents.check(a_recipe(), NOW)
    data, base = tmp_path / "data", tmp_path / "base"
    typed = {"person": "id", "column_text": " Befund ", "labels": "Herz=heart\r\n\r\nHaut=skin"}
    site.allow(fill(site, data=data, base=base, ledger="children", until=UNTIL, **typed))
    clicked = site.consents.read(NAME).spec
    site.consents.save(NAME, ConsentSpec())
    answers(monkeypatch, "y\n")
    flags = [f"--data={data}", f"--base={base}", "--ledger=children", f"--until={UNTIL}"]
    flags += ["--person=id", "--column=text=Befund"]
    flags += ["--map-label=Herz=heart", "--map-label=Haut=skin"]
    assert main.main(["consent", NAME, f"--out={tmp_path / 'out'}", *flags]) == 0
    typed_in = site.consents.read(NAME).spec
    assert (clicked.author.via, typed_in.author.via) == ("Page", "Command")
    assert typed_in.replace(author=None) == clicked.replace(author=None)

    # The form starts with these settings, and an emptied field takes one away.
    assert "already allowed" in site.allow(fill(site, until=UNTIL))
    site.allow(fill(site, base="", ledger="", person="", one_each="on", labels=""))
    give = site.consents.read(NAME).spec.give.model_dump(exclude_defaults=True)
    assert give.pop("env") == {"DATA": str(data)}
    assert give == {"person": {"one_record_each": True}, "columns": {"text": "Befund"}}


@pytest.mark.parametrize("click", [Actions.allow, Actions.start_trial])
def test_a_recipe_needs_data_but_a_script_may_do_without(site, tmp_path, click):
    site.allow(fill(site, data=tmp_path / "data"))
    click(site, fill(site, data=""))
    spec = site.consents.read(NAME).spec
    assert (spec.check or spec).give.env == {}

    site.consents.save(NAME, ConsentSpec())
    site.consents.check(a_recipe(), NOW)
    with pytest.raises(UsageError, match="name the folder") as refusal:
        click(site, fill(site, person="id", data=" "))
    assert refusal.value.field == "data"
    assert site.consents.read(NAME).spec == ConsentSpec()


def test_the_folder_of_a_trial_is_offered_again_after_a_reload(site, tmp_path):
    def check_page() -> None:
        shown = site.render(Live(root="/"))
        assert f'value="{data}"' in shown
        assert "not chosen any" not in shown

    data = tmp_path / "data"
    site.start_trial(fill(site, data=data))
    check_page()
    request = site.consents.read(NAME).spec.check
    about = {"training": "digits", "participant": "hospital-a", "uid": request.allow.training}
    ran = {"image": request.allow.image, "data": str(data), "outcome": "Passed"}
    log.append(tmp_path / "out", "trial", about | ran)
    site.consents.update_status(NAME, check=CheckReport(id=request.id, state="Passed"))
    site.follow_trials()
    check_page()
    CHANGES["training"](site.consents)
    assert f'value="{data}"' not in site.render(Live(root="/"))


def test_on_a_cluster_the_fields_name_claims_and_keep_a_mount_path(site):
    data = {"claimName": "scans", "mountPath": "/scans"}
    site.consents.save(NAME, ConsentSpec.model_validate({"give": {"data": data}}))
    typed = fill(site, on_cluster=True, base="copy", scratch="state", identity="key")
    until = choices.parse_expiry(UNTIL)
    give = request_form.read(site.consents.read(NAME), [], typed, until, on_cluster=True).give
    assert (give.data.claim_name, give.data.mount_path) == ("scans", "/scans")
    names = give.base.claim_name, give.scratch.claim_name, give.identity.secret_name
    assert names == ("copy", "state", "key")


def test_a_second_training_gets_the_data_that_its_form_shows(site, tmp_path):
    site.consents.check(an_offer({"training": "next", "uid": "4f0c1d2e-1111"}), NOW)
    early = fill(site, "next.hospital-a")
    site.allow(fill(site, data=tmp_path / "data"))
    with pytest.raises(request_form.ChangedRequestError):
        site.allow(early)
    shown = fill(site, "next.hospital-a")
    site.allow(shown)
    given = site.consents.read("next.hospital-a").spec.give.env["DATA"]
    assert shown["data"] == given == str(tmp_path / "data")


def test_a_consent_to_a_roster_that_the_site_lacks_says_so_at_once(site):
    site.consents.check(an_offer({"roster": "abcd" * 8}), NOW)
    assert "fedtrain keys accept" in site.allow(fill(site))


@pytest.mark.parametrize(
    ("typed", "words"),
    [
        ({"data": "/no/such"}, "^Data: .* is not a folder"),
        ({"data": "\0"}, "^Data: .* is not a folder"),
        ({"data": "~\0"}, "^Data: .* is not a folder"),
        ({"base": "x" * 5000}, "^Base model: .* is not a folder"),
        ({"until": ""}, "^Allow until: .* not a date"),
        ({"until": "2020-01-01"}, "^Allow until: .* in the past"),
        ({"ledger": "../x"}, "^Privacy ledger: .* not a valid name"),
        ({"person": ""}, "name the column that identifies a person"),
        ({"one_each": "on"}, "either name the column"),
        ({"labels": "Herz=hart"}, "^Your word: .*did you mean"),
        ({"column_text": "$(A)"}, "^Your column: "),
    ],
)
def test_a_mistake_is_explained_and_saves_nothing(site, tmp_path, typed, words):
    site.consents.check(a_recipe(), NOW)
    with pytest.raises(UsageError, match=words):
        site.allow(fill(site, **{"data": tmp_path / "data", "person": "id", **typed}))
    assert site.consents.read(NAME).spec == ConsentSpec()


@pytest.mark.parametrize("end", ["report", "button", "exit"])
def test_a_trial_leaves_no_request_behind(site, end):
    site.start_trial(fill(site))
    site.follow_trials()
    request = site.consents.read(NAME).spec.check
    assert request is not None
    if end == "report":
        site.consents.update_status(NAME, check=CheckReport(id=request.id, state="Passed"))
        site.follow_trials()
    elif end == "button":
        site.stop_trial(fill(site))
    else:
        assert list(site.withdraw_trials()) == []
    assert site.consents.read(NAME).spec == ConsentSpec()


def test_the_page_says_when_the_agent_stops_during_a_trial(site, tmp_path):
    site.start_trial(fill(site))
    (tmp_path / "out/.lock").unlink()
    site.follow_trials()
    assert site.consents.read(NAME).spec.check is None
    assert "the agent has stopped" in site.render(Live(root="/"))


async def test_a_slow_check_of_the_data_neither_delays_nor_undoes_a_refusal(site, monkeypatch):
    began, may_end = threading.Event(), threading.Event()

    def check_slowly(*_):
        began.set()
        assert may_end.wait(30)
        return ""

    monkeypatch.setattr(FolderSite, "check_data", check_slowly)
    server = Server(Target(site=site), Guard(token="t", hostname="127.0.0.1"))
    async with TestClient(TestServer(server.build_app())) as client:
        origin = {"Origin": str(client.make_url("/").origin())}
        send = functools.partial(client.post, data=fill(site), headers=origin)
        allowing = asyncio.ensure_future(send("/t/site/allow"))
        assert await asyncio.to_thread(began.wait, 30)
        assert (await asyncio.wait_for(send("/t/site/refuse"), 10)).status == 200
        may_end.set()
        assert (await allowing).status == 422
    await server.close()
    assert site.consents.read(NAME).spec.allow is None
