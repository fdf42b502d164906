"""Ordinary steps and scoring compute the prompts' common prefix once, with the same results."""

import pytest
import tokenizers
import torch
import transformers

from fedtrain.contract import BASE_ENV, DATA_ENV
from fedtrain.recipes.data import IGNORED
from fedtrain.recipes.sft import prefix
from fedtrain.recipes.sft.objective import NextTokenObjective
from fedtrain.recipes.sft.recipe import SFT
from fedtrain.recipes.training.batches import pad_records
from fedtrain.recipes.training.packing import pack_batch
from tests.support.recipes.parts import build_recipe
from tests.support.recipes.sft import SIZES, Site, a_tokenizer, distance, write_script

SYSTEM = "--system-prompt=w10 w11 w12 w13 w14 w15"
PREFIX = [4, 10, 11, 12, 13, 14, 15, 2, 3]
NO_DROPOUT = {"attn_pdrop": 0.0, "embd_pdrop": 0.0, "resid_pdrop": 0.0}


def a_record(prompt, answer):
    return {"input_ids": prompt + answer, "labels": [IGNORED] * len(prompt) + answer}


RECORDS = [
    a_record([*PREFIX, 5, 6, 7, 4], [20, 21, 2]),
    a_record([*PREFIX, 5, 6, 4], [22, 2]),
    a_record([*PREFIX, 8, 4], [2]),
]
UNUSUAL = [
    a_record([*PREFIX[:3], 9, *PREFIX[4:], *[5] * 6], [20, 2]),  # its own system prompt
    a_record([3, 5, 4], [21, 2]),
    a_record(PREFIX[:5], [*PREFIX[5:], 2]),  # it learns a part of the prefix
    a_record(PREFIX[:4], []),
]


def a_recipe(folder, kind="llama", config=None, *, rank=None, words=(), **parameters):
    """A recipe in an ordinary step, which notes the shape of each pass."""
    torch.manual_seed(0)
    options = SIZES | {"num_hidden_layers": 2, "initializer_range": 0.3, "pad_token_id": 0}
    options |= {"bos_token_id": 1, "eos_token_id": 2} | (config or {})
    config = transformers.AutoConfig.for_model(kind, **options)
    transformers.AutoModelForCausalLM.from_config(config).save_pretrained(folder)
    a_tokenizer().save_pretrained(folder)
    recipe = build_recipe(SFT, folder, SYSTEM, *words, rank=rank, **parameters)
    recipe.tokenizer = a_tokenizer()  # Some model types replace its class when they load it.
    recipe.objective.inspect_model()
    recipe.objective.may_mix_rows, recipe.shapes = True, []
    recipe.model.train().get_input_embeddings().register_forward_pre_hook(
        lambda _, given: recipe.shapes.append(tuple(given[0].shape))
    )
    return recipe


def differentiate(recipe, batch):
    trained = [weight for weight in recipe.model.parameters() if weight.requires_grad]
    losses = recipe.objective.compute_losses(recipe.model, batch)
    gradients = torch.autograd.grad(losses.sum(), trained)
    return losses.detach(), torch.cat([one.flatten() for one in gradients]).numpy()


@pytest.mark.thorough
@pytest.mark.parametrize(
    ("kind", "options"),
    [
        *((kind, {}) for kind in prefix.MODEL_TYPES),
        ("llama", {"rank": 2, "gradientCheckpointing": True}),
        ("mistral", {"config": {"sliding_window": 17}}),  # as long as the longest record
    ],
    ids=str,
)
def test_losses_gradients_and_scores_are_those_of_separate_rows(tmp_path, kind, options):
    recipe = a_recipe(tmp_path, kind, **{"config": NO_DROPOUT} | options)
    batch = pad_records(RECORDS + UNUSUAL)
    (losses, gradient), scores = differentiate(recipe, batch), recipe.scorer.predict(batch)
    recipe.objective._shared = None
    expected_losses, expected_gradient = differentiate(recipe, batch)
    torch.testing.assert_close(losses, expected_losses)
    assert distance(gradient, expected_gradient) < 1e-5
    torch.testing.assert_close(scores, recipe.scorer.predict(batch), rtol=1e-5, atol=0)
    assert [rows for rows, _ in recipe.shapes] == [1, 1, 7, 7]


@pytest.mark.thorough
@pytest.mark.parametrize("kind", prefix.MODEL_TYPES)
def test_a_cached_prefix_gives_the_same_losses(tmp_path, kind):
    recipe = a_recipe(tmp_path, kind, NO_DROPOUT, words=["--cache-prefix"])
    recipe.objective.may_mix_rows, batch = False, pad_records(RECORDS)
    expected, _ = differentiate(recipe, batch)
    recipe.objective.begin_private_step()
    torch.testing.assert_close(differentiate(recipe, batch)[0], expected)
    assert recipe.shapes == [(3, 16), (1, len(PREFIX)), (3, 6)]


def test_what_only_the_records_have_in_common_is_not_shared(tmp_path):
    recipe = a_recipe(tmp_path)
    recipe.scorer.predict(pad_records([RECORDS[0]] * 3))
    recipe.scorer.predict(pad_records([UNUSUAL[1]] * 3))
    assert recipe.shapes == [(1, len(PREFIX) + 3 * 6), (3, 5)]


@pytest.mark.parametrize(
    ("kind", "config", "cause"),
    [
        ("mistral", {"sliding_window": 15}, "sliding window"),
        ("llama", {"rope_parameters": {"rope_type": "dynamic", "factor": 2.0}}, "rotary"),
        ("llama", {"is_causal": False}, "attention"),
        ("gemma3_text", {"use_bidirectional_attention": True}, "attention"),
        ("bloom", {}, "bloom"),
        ("mamba", {}, "mamba"),
        ("mixtral", {"num_local_experts": 2}, "mixtral"),
        ("llama", {"attention_dropout": 0.1}, "dropout"),
        ("gpt2", {}, "dropout"),
    ],
    ids=str,
)
def test_other_models_keep_a_row_for_each_record(tmp_path, capfd, kind, config, cause):
    recipe = a_recipe(tmp_path, kind, config, words=["--cache-prefix"])
    assert cause in capfd.readouterr().err.partition("cachePrefix has no effect")[2]
    recipe.objective.begin_private_step()
    recipe.objective.compute_losses(recipe.model, pad_records(RECORDS))
    recipe.model.eval()
    recipe.scorer.predict(pad_records(RECORDS))
    assert [rows for rows, _ in recipe.shapes] == [3, 1 if cause == "dropout" else 3]


def test_only_a_task_that_computes_probes_the_model(tmp_path, monkeypatch):
    probed = []
    monkeypatch.setattr("fedtrain.recipes.sft.objective.find_head", probed.append)
    site = Site(tmp_path, monkeypatch)
    site.begin(SYSTEM)
    assert probed == []
    site.run(site.task(steps=1))
    assert len(probed) == 1


def test_packed_rows_and_long_records_stay_as_they_are(tmp_path):
    shared = a_recipe(tmp_path).objective._shared
    (packed,) = pack_batch(pad_records(RECORDS), size=None, tokens=100)
    long = pad_records([a_record([*PREFIX, *[5] * 100], [2])] * 4)
    assert shared.join(packed) is packed
    assert shared.join(long) is long


@pytest.mark.parametrize(
    ("template", "expected"),
    [
        ("{% for m in messages %}: {{ m.content }}{% endfor %}", ": s:"),  # " a" is one token
        (None, "s\n"),
        ("{{ raise_exception('no system prompt') }}", ""),
    ],
)
def test_the_prefix_ends_before_any_token_that_a_question_changes(template, expected):
    vocabulary = {token: n for n, token in enumerate([*": s\nWhat1?", " a"])}
    words = tokenizers.Tokenizer(tokenizers.models.BPE(vocabulary, [(" ", "a")]))
    tokenizer = transformers.PreTrainedTokenizerFast(tokenizer_object=words, chat_template=template)
    assert prefix.find_prefix(tokenizer, "s") == tuple(map(vocabulary.get, expected))


def test_a_round_shares_the_prefix_and_gives_the_same_update(tmp_path, monkeypatch):
    score, masks = NextTokenObjective._score, []

    def note(objective, model, batch, *more):
        masks.append(batch["attention_mask"].ndim)
        return score(objective, model, batch, *more)

    monkeypatch.setattr(NextTokenObjective, "_score", note)
    site = Site(tmp_path, monkeypatch)
    site.begin(SYSTEM)
    site.run(shared := site.task(steps=2, batchSize=4))
    monkeypatch.setattr(prefix, "MODEL_TYPES", ())
    site.run(separate := site.task(attempt=2, steps=2, batchSize=4))
    assert masks == [4, 4, 2, 2]
    assert distance(site.update(shared), site.update(separate)) < 1e-3


@pytest.mark.release
@pytest.mark.processes
def test_sharded_ranks_agree_although_only_one_has_records_to_join(tmp_path, monkeypatch):
    site = Site(tmp_path, monkeypatch)
    site.begin(SYSTEM)
    monkeypatch.setattr(prefix, "MODEL_TYPES", ())
    site.run(separate := site.task(steps=2, batchSize=3))
    setup = "own = Kind.objective_class\nscore = own._score\nown._score = lambda *given: "
    setup += "print(f'mask {given[2][\"attention_mask\"].ndim}') or score(*given)"
    sharded = site.task(attempt=2, steps=2, batchSize=3, fsdp=True)
    env = {BASE_ENV: str(site.base), DATA_ENV: str(site.data), "OMP_NUM_THREADS": "1"}
    script = write_script(site, setup=setup)
    ended = site.exchange.run(script, sharded, processes=2, arguments=site.words, env=env)
    assert ended.code == 0, ended.log
    assert (ended.log.count("mask 4"), ended.log.count("mask 2")) == (2, 2)
    assert distance(site.update(sharded), site.update(separate)) < 1e-3
