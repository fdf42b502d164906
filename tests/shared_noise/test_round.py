"""With shared noise, a round is one step of DP-SGD on everybody's data."""

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, Subset

from fedtrain import rounds, verify
from fedtrain.contract import MANIFEST_FILE, gathered_folder, patch_folder
from fedtrain.errors import ContractError
from fedtrain.files.manifest import Manifest
from tests.support.aggregation.naive_patches import apply_patches
from tests.support.aggregation.patches import read_model, to_bytes
from tests.support.privacy.hospital import FORMS, classify, records, small_model, sum_clipped
from tests.support.privacy.sharing import ADAM, GENEROUS, SharingFederation, remove_noise, script
from tests.support.tiers import crossed, for_release

pytestmark = pytest.mark.promise

SPLITS = {"even": (10, 20), "uneven": (1, 4), "one site has all": (0, 0)}


def split(data, cuts):
    parts = np.split(np.arange(len(data)), cuts)
    return dict(
        zip(SharingFederation.names, (Subset(data, p.tolist()) for p in parts), strict=True)
    )


@pytest.mark.thorough
@pytest.mark.parametrize(("form", "kind"), crossed(FORMS, list(SPLITS)))
def test_without_noise_rounds_are_fedadam_on_the_pooled_clipped_gradients(
    sharing, monkeypatch, form, kind
):
    remove_noise(monkeypatch)
    federation, data, twin = sharing(budget=GENEROUS), records(30), small_model()
    parts, m, v = split(data, SPLITS[kind]), 0.0, ADAM["tau"] ** 2
    for number in (1, 2, 3):
        federation.run_scripts(lambda name: script(parts[name], form, steps=7), number)
        total = sum_clipped(twin, classify, DataLoader(data))
        opened = federation.read_sum(number)
        opened = np.concatenate([opened[name] for name, _ in twin.named_parameters()])
        assert opened == pytest.approx(total.numpy(), abs=1.5 / federation.share.scale + 1e-5)
        # The twin steps with the opened sum, because Adam magnifies the rounding of small values.
        total = torch.from_numpy(opened).float()
        m, v = 0.9 * m - 0.1 * total, 0.99 * v + 0.01 * total**2
        step = ADAM["learningRate"] * m / (v.sqrt() + ADAM["tau"])
        weights = nn.utils.parameters_to_vector(twin.parameters()) + step
        nn.utils.vector_to_parameters(weights, twin.parameters())
        for name, parameter in twin.named_parameters():
            found = federation.tensor(name).reshape(parameter.shape)
            assert found == pytest.approx(parameter.detach().numpy(), abs=1e-6)


class Odd(nn.Module):
    """Tied, complex, bfloat16, transposed and frozen parameters."""

    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        self.first, self.second = nn.Linear(4, 4), nn.Linear(4, 4)
        self.second.weight = self.first.weight
        self.second.bias.requires_grad_(False)
        self.phase = nn.Parameter(torch.randn(4, dtype=torch.complex64))
        self.gain = nn.Parameter(torch.ones(4, dtype=torch.bfloat16))
        self.head = nn.Parameter(torch.randn(2, 4).t())

    def forward(self, x):
        x = self.second(self.first(x).tanh()) * self.gain
        return (x * self.phase + 1j).abs() @ self.head


def sum_by_name(model, data):
    """The naive twin of a participant's sums, with complex numbers as pairs."""
    trained = {name: one for name, one in model.named_parameters() if one.requires_grad}
    sums = dict.fromkeys(trained, 0)
    for record in DataLoader(data):
        parts = torch.autograd.grad(classify(model, record), list(trained.values()))
        parts = [(torch.view_as_real(p) if p.is_complex() else p.float()).flatten() for p in parts]
        norm = max(1.0, float(torch.cat(parts).norm()))
        sums = {name: sums[name] + part / norm for name, part in zip(sums, parts, strict=True)}
    return sums


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("prefix", ["", "model."])
def test_each_clipped_sum_enters_the_update_once_under_the_global_models_name(
    sharing, monkeypatch, form, prefix
):
    remove_noise(monkeypatch)
    stored = (lambda: nn.ModuleDict({"model": Odd()})) if prefix else Odd
    federation = sharing(budget=GENEROUS, initial=script(build=stored))
    federation.take_part("north", script(records(9), form, build=Odd))
    update, expected = federation.read_update("north"), sum_by_name(Odd(), records(9))
    assert not update.pop(f"{prefix}second.bias").any()
    assert set(update) == {prefix + name for name in expected}
    for name, total in expected.items():
        assert update[prefix + name] == pytest.approx(total.numpy(), abs=1e-3)


def test_a_tensor_that_nobody_trains_gets_no_noise_and_does_not_move(sharing):
    federation = sharing(initial=script(build=Odd))
    before = {name: federation.tensor(name) for name in ("second.bias", "first.bias")}
    federation.run_scripts(lambda _: script(build=Odd))
    assert np.array_equal(federation.tensor("second.bias"), before["second.bias"])
    assert not np.array_equal(federation.tensor("first.bias"), before["first.bias"])


@pytest.mark.parametrize("microbatch", [None, 1])
def test_a_script_with_many_steps_and_a_short_schedule_takes_one_step_and_says_so(
    sharing, monkeypatch, capfd, microbatch
):
    remove_noise(monkeypatch)
    federation, model, data = sharing(budget=GENEROUS), small_model(), records(12)

    def run():
        optimizer = torch.optim.AdamW(model.parameters())
        for rnd in rounds(model, optimizer=optimizer):
            given = {"patients": None, "batch": 2, "steps": 20, "microbatch": microbatch}
            net, private, loader = rnd.private(model, optimizer, data, **given)
            assert len(loader) == 1
            schedule = torch.optim.lr_scheduler.OneCycleLR(private, 5.0, total_steps=3)
            for record in loader:
                classify(net, record).backward()
                private.step()
                schedule.step()
            assert not optimizer.state
            rnd.submit(samples=12)

    federation.take_part("north", run)
    update = federation.read_update("north")
    for name, total in sum_by_name(small_model(), data).items():
        assert update[name] == pytest.approx(total.numpy(), abs=1e-3)
    for now, before in zip(model.parameters(), small_model().parameters(), strict=True):
        assert torch.equal(now, before)
        assert now.grad is None
    said = capfd.readouterr().err
    assert "a round is one step" in said
    assert "steps=20, batch=2 and the local learning rate do not apply" in said


@pytest.mark.parametrize("strategy", [pytest.param("FedAdam", marks=for_release), "FedYogi"])
def test_sites_can_rebuild_the_models_from_patches_and_verify_who_signed(
    sharing, tmp_path, capfd, strategy
):
    run = script(build=lambda: nn.Linear(4, 500))  # a patch is kept only if it is the smaller file
    federation = sharing(initial=run)
    given = {"strategy": ADAM | {"name": strategy}, "download": {"name": "Int8"}}
    for number in (1, 2):
        old = federation.root / federation.model.path
        federation.run_scripts(lambda _: run, number, **given)
        patched = to_bytes(apply_patches(old, [federation.root / patch_folder(number, 1)]))
        assert patched == to_bytes(read_model(federation.root / federation.model.path))
        assert patched != to_bytes(read_model(old))
    (tmp_path / "roster.json").write_text(federation.roster.to_json())
    words = [str(federation.root / federation.model.path), f"--roster={tmp_path}/roster.json"]
    assert verify.main(words) == 0
    assert "round 2: updates signed by north, south, west" in capfd.readouterr().out


def test_the_aggregator_refuses_a_strategy_that_depends_on_the_sums_scale(sharing):
    with pytest.raises(ContractError) as caught:
        sharing().run_scripts(lambda _: script(), strategy={"name": "FedAvg"})
    assert caught.value.reason == "BadTask"


def test_an_update_with_another_unit_is_left_out_of_the_sum(sharing):
    federation = sharing(names=("east", "north", "south", "west"))
    federation.take_part("east", script(), budget=GENEROUS)
    for name in federation.names[1:]:
        federation.take_part(name, script())
    federation.finish_round()
    text = (federation.root / gathered_folder(1, 1) / MANIFEST_FILE).read_text()
    manifest = Manifest.from_json(text)
    assert [(one.participant, one.reason) for one in manifest.rejected] == [
        ("east", "BoundMismatch")
    ]
    assert [one.bound for one in manifest.accepted] == [federation.share.bound] * 3


def test_the_manifest_counts_the_bytes_of_the_sealed_updates(sharing):
    federation, data = sharing(budget=GENEROUS), records(3)
    federation.run_scripts(lambda name: script(data))
    sent = [file.stat().st_size for file in federation.root.glob("updates/*/1/1/*.safetensors")]
    text = (federation.root / federation.model.path / MANIFEST_FILE).read_text()
    assert (len(sent), Manifest.from_json(text).counters["bytes"]) == (3, sum(sent))
