"""Without `maxLength`, long records stay whole as far as the card allows."""

import inspect

import pytest
import torch
import transformers

from fedtrain.contract import BASE_ENV, DATA_ENV, WHOLE_LENGTH, Memorization
from fedtrain.errors import ContractError
from tests.support.recipes import small_card
from tests.support.recipes.long_records import watch_passes, write_answers
from tests.support.recipes.sft import SIZES, Site, distance, write_script
from tests.support.recipes.small_card import leave_free

pytestmark = pytest.mark.gpu

SHORT = [40, 30, 20, 10]
WHOLE = {"maxLength": WHOLE_LENGTH}
ONE_STEP = {"steps": 1, "batchSize": 1 + len(SHORT), **WHOLE}


@pytest.fixture
def site(tmp_path, monkeypatch):
    site = Site(tmp_path, monkeypatch)
    yield site
    site.exchange.stop()
    torch.cuda.set_per_process_memory_fraction(1.0)


def begin(site, context=8192, inner=1024, layers=4):
    sizes = SIZES | {"intermediate_size": inner, "num_hidden_layers": layers}
    config = transformers.LlamaConfig(**sizes, max_position_embeddings=context)
    transformers.LlamaForCausalLM(config).save_pretrained(site.base)
    site.begin("--lora")


def list_passes(site, task, words=()):
    with site.patch.context() as patch:
        passes = watch_passes(patch)
        site.run(task, words=words)
    return passes


@pytest.mark.release
@pytest.mark.parametrize("words", [(), ("--micro-batch-size=2",)], ids=["packed", "padded"])
def test_short_records_get_the_same_passes_and_probes_as_with_1024(site, words):
    begin(site, context=2048, inner=32, layers=1)
    write_answers(site.data, SHORT)
    step = {"steps": 1, "batchSize": len(SHORT)}
    usual, whole = site.task(1, 1, maxLength=1024, **step), site.task(1, 2, **WHOLE, **step)
    assert list_passes(site, whole, words) == list_passes(site, usual, words)
    assert (site.update(whole) == site.update(usual)).all()
    usual = site.exchange.evaluate(round=1, parameters={"maxLength": 1024})
    whole = site.exchange.evaluate(round=2, parameters=WHOLE)
    assert list_passes(site, whole, words) == list_passes(site, usual, words)


@pytest.mark.release
def test_only_the_long_record_is_recomputed(site, capfd):
    begin(site)
    write_answers(site.data, [2000, *SHORT])
    words = ("--micro-batch-size=1",)
    large, small = site.task(**ONE_STEP), site.task(1, 2, **ONE_STEP)
    assert list_passes(site, large, words)[-5:-3] == [((1, 2048), False), ((1, 64), False)]
    leave_free(190)
    assert list_passes(site, small, words)[-5:-3] == [((1, 2048), True), ((1, 64), False)]
    assert "recomputed for records of more than 1024 tokens" in "".join(capfd.readouterr())
    assert distance(site.update(small), site.update(large)) < 1e-3


def test_one_record_that_the_card_cannot_hold_is_cut_but_more_fail(site, capfd):
    begin(site)
    write_answers(site.data, [7000, *SHORT])
    leave_free(70)
    site.run(task := site.task(**ONE_STEP))
    assert "cut 1 of 5 records at " in "".join(capfd.readouterr())
    assert 1024 < site.exchange.receipt(task).samples < 7000
    write_answers(site.data, [7000, 7000, *SHORT])
    with pytest.raises(ContractError, match=r"2 of 6 training records .* recipe\.maxLength: \d+"):
        site.run(site.task(1, 2, **WHOLE))


@pytest.mark.release
def test_an_evaluation_and_its_check_leave_out_what_the_card_cannot_hold(site, capfd):
    begin(site)
    write_answers(site.data, [7000, *SHORT])
    write_answers(site.data, [7001, 41, 31, 21], "test.jsonl")
    leave_free(50)
    task = site.exchange.evaluate(round=1, parameters=WHOLE)
    site.run(task, words=("--memorization=9", "--max-new-tokens=2"))
    assert "left out 1 of 4 test records" in "".join(capfd.readouterr())
    receipt = site.exchange.receipt(task)
    assert (receipt.samples, Memorization.from_metrics(receipt.metrics).records) == (3, 4)


@pytest.mark.release
def test_sharded_ranks_stay_in_step_while_one_recomputes_a_cut_record(site):
    if torch.cuda.device_count() < 2:
        pytest.skip("needs two GPUs")
    begin(site)
    write_answers(site.data, [7000, *SHORT])
    setup = (
        f"{inspect.getsource(small_card)}\nimport os\n"
        "torch.cuda.set_device(int(os.environ['RANK']))\nleave_free(190)"
    )
    env = {BASE_ENV: str(site.base), DATA_ENV: str(site.data), "OMP_NUM_THREADS": "1"}
    task, words = site.task(fsdp=True, **ONE_STEP), [*site.words, "--micro-batch-size=1"]
    script = write_script(site, setup=setup)
    ended = site.exchange.run(script, task, processes=2, arguments=words, env=env)
    assert ended.code == 0, ended.log
    assert "recomputed for records of more than 1024 tokens" in ended.log
    assert "cut 1 of 5 records at " in ended.log
