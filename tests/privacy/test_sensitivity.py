"""Measures the bound that the noise is made for: adding one patient to a step moves the sum of the
clipped gradients by at most the clipping norm, or the script is refused before anything leaves.

The scripts run through `rnd.private`; only the draw and the noise are replaced.
"""

import itertools

import pytest
import torch
from torch import nn
from torch.nn import functional as f
from torch.utils.checkpoint import checkpoint
from torch.utils.data import DataLoader

from fedtrain.errors import ContractError
from fedtrain.privacy.accounting import CLIP
from fedtrain.privacy.patients import Patients

OTHERS, BATCH, WEIGHTS = 11, 30, torch.tensor([1.0, 99.0])
REFUSED = "LossUnsupported"


def make_model():
    """A classifier of tokens, whose gradients are short enough not to be clipped."""
    torch.manual_seed(0)
    norm = nn.BatchNorm1d(4).requires_grad_(False).eval()
    model = nn.Sequential(nn.Linear(4, 4, bias=False), norm, nn.Linear(4, 2, bias=False))
    nn.init.eye_(model[0].weight)
    nn.init.normal_(model[2].weight, std=0.05)
    return model


def make_records(odd):
    """Records of three tokens with label 0, after the `odd` patient's record."""
    x = 0.3 + 0.05 * torch.rand(299, 3, 4, generator=torch.Generator().manual_seed(1))
    labels = torch.zeros(299, 3, dtype=torch.long)
    return [odd, *zip(x, labels, strict=True)]


def pad(records):
    x, labels = zip(*records, strict=True)
    pad_sequence = nn.utils.rnn.pad_sequence
    return pad_sequence(x, batch_first=True), pad_sequence(labels, True, -100)


def patient(tokens=3, value=-3.0, label=1):
    return torch.full((tokens, 4), value), torch.full((tokens,), label)


def logits(net, x):
    """[records, tokens, classes]"""
    return net[2](net[1](net[0](x).transpose(1, 2)).transpose(1, 2))


def by_token(net, x, y):
    return f.cross_entropy(logits(net, x).transpose(1, 2), y, reduction="none")


def first(net, x, y, **options):
    return f.cross_entropy(logits(net, x)[:, 0], y[:, 0], **options)


def flat(net, x, y):
    return f.cross_entropy(logits(net, x).flatten(0, 1), y.flatten())


def with_batch_norm(net, x, y):
    net.train()
    loss = first(net, x, y)
    net[1].eval()  # so that only the call and the buffers give it away
    return loss


def with_penalty(net, x, y):
    return first(net, x, y) + 0.01 * sum(p.square().sum() for p in net.parameters())


def with_logging(net, x, y):
    out = logits(net, x)[:, 0]
    f.cross_entropy(out, y[:, 0], reduction="sum", weight=WEIGHTS).item()
    loss = f.cross_entropy(out, y[:, 0])
    loss.exp().item()
    return loss


def halved_sum(net, x, y):
    out = logits(net, x)
    total = f.cross_entropy(out[:, 0], y[:, 0], reduction="sum")
    return 0.5 * total / len(x) + out.square().mean() / 4


def centred(net, x, y):
    out = logits(net, x)
    return (out - out.mean()).square().mean()


def weighted(reduce):
    """A loss that reduces the records' losses and their class weights."""
    return lambda net, x, y: reduce(first(net, x, y, reduction="none"), WEIGHTS[y[:, 0]])


LONG, UNLABELLED = patient(tokens=200), patient(label=-100)
LOSSES = {
    # name: (loss, the added patient, what happens in batches of several records)
    "plain": (first, patient(), None),
    "class weights": (lambda *a: first(*a, weight=WEIGHTS), patient(), REFUSED),
    "class weights by record": (
        lambda *a: first(*a, weight=WEIGHTS, reduction="none").mean(),
        patient(),
        None,
    ),
    "class weights by a product": (weighted(lambda v, w: v @ w / w.sum()), patient(), REFUSED),
    "class weights by Python": (weighted(lambda v, w: sum(v * w) / w.sum()), patient(), REFUSED),
    "class weights in a column": (
        weighted(lambda v, w: (v * w)[:, None].sum(0) / w.sum()),
        patient(),
        REFUSED,
    ),
    "class weights as a factor": (
        weighted(lambda v, w: (v * w).mean() * (len(w) / w.sum())),
        patient(),
        REFUSED,
    ),
    "a factor from the batch": (weighted(lambda v, w: v.mean() * (len(w) / 7)), patient(), REFUSED),
    "a sum times one over the records": (
        weighted(lambda v, w: (1 / len(w)) * (v * w).sum()),
        patient(),
        None,
    ),
    "a mask that hides nobody": (weighted(lambda v, w: v[w > 0].mean()), patient(), REFUSED),
    "squeezed outputs": (
        lambda net, x, y: (logits(net, x)[:, :1, 0].squeeze() - 1).square().mean(),
        patient(),
        None,
    ),
    "an ignored label": (first, UNLABELLED, None),
    "ignored tokens by record": (
        lambda net, x, y: f.cross_entropy(logits(net, x).transpose(1, 2), y),
        LONG,
        None,
    ),
    "a mean over tokens": (flat, LONG, REFUSED),
    "only ignored tokens": (flat, UNLABELLED, REFUSED),
    "a mean over tokens by hand": (
        lambda net, x, y: by_token(net, x, y).sum() / (y >= 0).sum(),
        LONG,
        REFUSED,
    ),
    "a count of tokens as a number": (
        lambda net, x, y: by_token(net, x, y).sum() / (y >= 0).sum().item(),
        LONG,
        REFUSED,
    ),
    "a mean over padding": (lambda *a: by_token(*a).mean(), LONG, REFUSED),
    "a mean for each record": (
        lambda net, x, y: (by_token(net, x, y).sum(1) / (y >= 0).sum(1)).mean(),
        LONG,
        None,
    ),
    "a sum": (lambda *a: first(*a, reduction="sum"), patient(), REFUSED),
    "a sum by hand": (lambda *a: first(*a, reduction="none").sum(), patient(), REFUSED),
    "a mean times the records": (lambda net, x, y: first(net, x, y) * len(x), patient(), REFUSED),
    "a sum over a constant": (lambda *a: first(*a, reduction="sum") / BATCH, patient(), REFUSED),
    "a sum over the records": (halved_sum, patient(), None),
    "the root of a mean": (lambda *a: first(*a).sqrt(), patient(), REFUSED),
    "a norm": (lambda *a: by_token(*a).norm(), patient(), REFUSED),
    "centred outputs": (centred, patient(), REFUSED),
    "a penalty on the weights": (with_penalty, patient(), None),
    "other losses for the log": (with_logging, patient(), None),
    "NaN": (first, patient(value=float("nan")), None),
    "infinity": (first, patient(value=float("inf")), None),
}


@pytest.fixture
def measure(hospital_with, monkeypatch):
    """A function that trains steps without and with patient 0, and returns their two sums."""
    draws = itertools.cycle([torch.arange(1, OTHERS + 1), torch.arange(OTHERS + 1)])
    monkeypatch.setattr(Patients, "draw", lambda self, rate: next(draws))

    def run(loss, odd, microbatch, model=None, data=None, epochs=0.25):
        run.hospital = hospital = hospital_with(model or make_model())
        monkeypatch.setattr(torch.Tensor, "normal_", lambda self, **_: self.zero_())
        trained, sums = [p for p in hospital.model.parameters() if p.requires_grad], []
        sgd = torch.optim.SGD(trained, lr=0.0)
        sgd.register_step_pre_hook(
            lambda *_: sums.append(torch.cat([BATCH * p.grad.flatten() for p in trained]))
        )
        data = data or DataLoader(make_records(odd), collate_fn=pad)
        for rnd in hospital.enter():
            given = {"patients": None, "batch": BATCH, "epochs": epochs, "microbatch": microbatch}
            net, optimizer, loader = rnd.private(hospital.model, sgd, data, **given)
            for x, y in loader:
                loss(net, x, y).backward()
                optimizer.step()
            rnd.submit(samples=300)
        return sums[:2]

    return run


def assert_bounded(without, with_patient):
    assert without.norm() > CLIP, "the other patients have gradients that could be rescaled"
    assert (with_patient - without).norm() <= CLIP * (1 + 1e-5)


def assert_refused(measure, reasons, *arguments, **options):
    with pytest.raises(ContractError) as raised:
        measure(*arguments, **options)
    assert raised.value.reason in reasons
    assert measure.hospital.sent() == []
    assert measure.hospital.ledger.lines == ()


@pytest.mark.parametrize("name", LOSSES)
def test_with_a_pass_for_each_patient_every_loss_is_bounded(measure, name):
    loss, odd, _ = LOSSES[name]
    without, with_patient = measure(loss, odd, 1)
    assert without.any()
    assert (with_patient - without).norm() <= CLIP * (1 + 1e-5)


@pytest.mark.parametrize("microbatch", [None, 5])
@pytest.mark.parametrize("name", LOSSES)
def test_in_larger_batches_a_loss_is_bounded_or_refused(measure, name, microbatch):
    loss, odd, refusal = LOSSES[name]
    if refusal is None:
        assert_bounded(*measure(loss, odd, microbatch))
    else:
        assert_refused(measure, [refusal], loss, odd, microbatch)


@pytest.mark.parametrize("name", ["class weights", "a mean over tokens", "a mean over padding"])
def test_without_the_check_the_measurement_finds_the_fault(measure, monkeypatch, name):
    monkeypatch.setattr("fedtrain.privacy.loss_check.LossCheck.begin", lambda *_: None)
    without, with_patient = measure(*LOSSES[name][:2], None)
    assert (with_patient - without).norm() > 2 * CLIP


@pytest.mark.parametrize("microbatch", [None, 20])
@pytest.mark.parametrize("name", ["a mean over padding", "a factor from the batch"])
def test_a_round_of_a_single_batch_refuses_a_scale_that_it_cannot_compare(
    measure, name, microbatch
):
    assert_refused(measure, [REFUSED], *LOSSES[name][:2], microbatch, epochs=0.05)


@pytest.mark.parametrize(
    ("name", "microbatch"),
    [("plain", None), ("a sum times one over the records", None), ("a mean over padding", 1)],
)
def test_a_round_of_a_single_step_trains_if_no_scale_is_in_doubt(measure, name, microbatch):
    (total,) = measure(*LOSSES[name][:2], microbatch, epochs=0.05)
    assert total.any()


@pytest.mark.parametrize("microbatch", [None, 1])
def test_batch_norm_that_is_switched_on_for_the_forward_pass_is_refused(measure, microbatch):
    reasons = [REFUSED, "ChangedOutsideBudget"]
    assert_refused(measure, reasons, with_batch_norm, patient(), microbatch)


@pytest.mark.parametrize("microbatch", [None, 1])
def test_a_record_with_nan_counts_as_zero(measure, microbatch):
    torch.testing.assert_close(*measure(first, patient(value=float("nan")), microbatch))


def test_single_passes_give_the_clipped_sum_also_with_gradient_checkpointing(measure):
    def checkpointed(net, x, y):
        return checkpoint(first, net, x, y, use_reentrant=False)

    model, wanted = make_model(), 0
    _, by_pass = measure(checkpointed, patient(), 1)
    for x, y in make_records(patient())[: OTHERS + 1]:
        parts = torch.autograd.grad(
            first(model, x[None], y[None]), [model[0].weight, model[2].weight]
        )
        gradient = torch.cat([part.flatten() for part in parts])
        wanted += gradient / max(1.0, float(gradient.norm()))
    torch.testing.assert_close(by_pass, wanted)


@pytest.mark.parametrize(
    ("name", "warnings"), [("class weights", 1), ("class weights by record", 0)]
)
def test_class_weights_that_cancel_in_single_passes_get_a_warning(measure, capfd, name, warnings):
    measure(*LOSSES[name][:2], 1)
    assert capfd.readouterr().err.count("class weights") == warnings


def test_the_remedy_for_class_weights_keeps_their_effect(measure):
    with pytest.raises(ContractError, match="reduction='none'") as raised:
        measure(*LOSSES["class weights"][:2], None)
    assert "microbatch" not in str(raised.value)


def test_the_check_ends_with_the_round_also_after_an_exception(hospital):
    def fails(net, optimizer, loader):
        fails.batches = iter(loader)
        next(fails.batches)
        assert torch.overrides.has_torch_function((torch.ones(1),))
        raise OSError("bad sector")

    with pytest.raises(OSError, match="bad sector"):
        hospital.train(body=fails)
    assert not torch.overrides.has_torch_function((torch.ones(1),))


@pytest.mark.thorough
@pytest.mark.filterwarnings("ignore:`is_gradient_checkpointing` is deprecated")  # PEFT calls it
@pytest.mark.parametrize("microbatch", [None, 1])
def test_the_loss_of_a_language_model_with_lora_is_bounded_or_refused(measure, microbatch):
    import peft
    import transformers

    torch.manual_seed(0)
    sizes = {"hidden_size": 16, "intermediate_size": 16, "num_attention_heads": 2}
    config = transformers.LlamaConfig(vocab_size=20, num_hidden_layers=1, **sizes)
    lora = peft.LoraConfig(r=2, lora_alpha=400, target_modules=["q_proj", "v_proj"])
    model = peft.get_peft_model(transformers.LlamaForCausalLM(config), lora)
    texts = [torch.randint(20, (199,)), *[torch.tensor([1, 2, 3, 4])] * 299]
    data = DataLoader([(text, text) for text in texts], collate_fn=pad)

    def loss(net, x, y):
        return net(input_ids=x, labels=y).loss

    if microbatch == 1:
        assert_bounded(*measure(loss, None, 1, model, data))
    else:
        assert_refused(measure, [REFUSED], loss, None, None, model, data)
