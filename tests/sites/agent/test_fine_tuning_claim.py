"""On Kubernetes, a fine-tuned model outlives its pod only on the owner's scratch claim."""

import json
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from fedoperator.api import recipe
from fedoperator.api.consent_settings import SiteSettings
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.consent.cluster_store import ClusterConsentStore
from fedoperator.sites.agent.results.keeper import ResultKeeper
from fedoperator.sites.records.consent import allowlist
from fedoperator.sites.records.storage import output_folder
from fedtrain.contract import RECEIPT_FILE, Role, build_acknowledgement
from tests.support.sites.blocker_lines import why_no_consent, why_not_ready
from tests.support.sites.offers import a_consent, an_offer

NOW = datetime.now(UTC)
TASK = {"exclude": (), "parameters": {}}
FINE_TUNING = TASK | {"role": Role.PERSONALIZE, "output": "updates/hospital-a/3/personalization-1"}
RECIPE = {"command": recipe.build_command("SFT"), "args": ["--files=*.jsonl"]}
DATA = {"data": {"claimName": "notes"}}
SCRATCH = {"scratch": {"claimName": "ours"}}


def list_unmet(folder, offer, give):
    document = a_consent(offer).to_object()
    document["metadata"]["uid"] = "1"
    document["spec"]["give"] = give
    listed = allowlist.make_allowlist(allowlist.derive_entries([document], NOW))
    consents = {document["metadata"]["name"]: document}
    namespace = SimpleNamespace(name="site", consents=consents, allowlist=listed)
    decision = ClusterConsentStore(namespace, RunDir(folder)).check(offer, NOW, is_newest=False)
    return [*why_no_consent(decision), *why_not_ready(decision)]


def test_a_recipe_waits_for_a_claim(tmp_path):
    offer = an_offer(FINE_TUNING, **RECIPE)
    (message,) = list_unmet(tmp_path, offer, DATA)
    assert "--scratch" in message
    assert list_unmet(tmp_path, offer, DATA | SCRATCH) == []


@pytest.mark.parametrize(("task", "trainer"), [(TASK, RECIPE), (FINE_TUNING, {})])
def test_a_recipes_round_and_a_scripts_fine_tuning_need_no_scratch_claim(tmp_path, task, trainer):
    assert list_unmet(tmp_path, an_offer(task, **trainer), DATA) == []


@pytest.mark.parametrize(
    ("is_local", "give", "is_saved"), [(True, {}, True), (False, SCRATCH, True), (False, {}, False)]
)
def test_the_agent_says_that_a_model_is_saved_only_if_it_is(tmp_path, is_local, give, is_saved):
    folder, offer, said = RunDir(tmp_path), an_offer(FINE_TUNING), []
    receipt = json.loads(build_acknowledgement(offer.task).to_json())
    (output := output_folder(folder, offer)).mkdir(parents=True)
    (output / RECEIPT_FILE).write_text(json.dumps(receipt | {"metrics": {"f1": 2}}))
    offline = {"client": None, "requests": None, "read_consents": dict}
    keeper = ResultKeeper(folder=folder, log=said.append, is_local=is_local, **offline)

    keeper.record_task(offer, SiteSettings.model_validate(give))

    (line,) = said
    assert ("has saved its" in line) == is_saved
    assert ("--scratch" in line) != is_saved
