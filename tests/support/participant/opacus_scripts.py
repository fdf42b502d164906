"""Scripts that use the real Opacus. Run as `FOLDER SCRIPT PODS`, this file plays one of them, and
writes rank 0's noise and warnings to FOLDER/recorded.json."""

import json
import os
import sys
import warnings
from functools import partial
from pathlib import Path

import torch
import torch.distributed as dist
from torch import nn

from fedtrain import rounds
from tests.support.participant.habits import play

RECORDS = 8
WIDTH = 2000
recorded = {"noise": [], "records": []}


def step_privately(model):
    """One step on a gradient of zero, so that the weights move only by Opacus's noise."""
    from opacus.optimizers import DPOptimizer

    plain = torch.optim.SGD(model.parameters(), lr=1.0)
    optimizer = DPOptimizer(plain, noise_multiplier=1.0, max_grad_norm=1.0, expected_batch_size=1)
    before = model.weight.detach().clone()
    model.weight.grad_sample = torch.zeros(1, *before.shape)
    optimizer.step()
    optimizer.zero_grad()
    recorded["noise"].append((model.weight.detach() - before).flatten().tolist())


def build():
    torch.manual_seed(0)
    return nn.Linear(WIDTH, 1, bias=False)


def train(imports_first=True, seeds=False):
    if imports_first:
        import opacus  # noqa: F401
    model = build()
    for rnd in rounds(model, evaluate=lambda _: {"loss": 1.0}):
        if seeds:
            torch.manual_seed(rnd.seed)
        step_privately(model)
        if dist.is_initialized():
            dist.broadcast(model.weight.data, 0)
        rnd.submit(samples=RECORDS)


def resume():
    """The first attempt takes three steps, but has saved only two."""
    import opacus  # noqa: F401

    model = build()
    for rnd in rounds(model):
        first = rnd.resume(every=2).get("step", 0)
        order = torch.randperm(RECORDS, generator=torch.Generator().manual_seed(rnd.seed)).split(2)
        for step in range(first, len(order)):
            step_privately(model)
            if (first, step) == (0, 2):
                raise InterruptedError
            recorded["records"] += order[step].tolist()
            rnd.step(step=step + 1)
        rnd.submit(samples=RECORDS)


def use_trainer():
    import opacus  # noqa: F401
    import transformers

    from fedtrain import hf

    class Noisy(transformers.Trainer):
        def compute_loss(self, model, inputs, **_):
            step_privately(build_unseeded())
            return model(inputs["input"]).sum()

    def build_unseeded():
        return nn.utils.skip_init(nn.Linear, WIDTH, 1, bias=False).apply(
            lambda layer: nn.init.zeros_(layer.weight)
        )

    arguments = transformers.TrainingArguments(
        sys.argv[1], max_steps=1, use_cpu=True, save_strategy="no", disable_tqdm=True
    )
    data = [{"input": torch.ones(WIDTH)}] * RECORDS
    hf.train_each_round(Noisy(build(), arguments, train_dataset=data))


SCRIPTS = {
    "imported at the top": train,
    "imported in the round": partial(train, imports_first=False),
    "seeded": partial(train, seeds=True),
    "resumed": resume,
    "with a Trainer": use_trainer,
}


def main(folder, name, pods):
    warnings.simplefilter("ignore")
    if int(os.environ.get("WORLD_SIZE", "1")) > 1:
        dist.init_process_group("gloo")
    tasks = [{}, {}]
    if name == "resumed":
        tasks = [{}, {"round": 1, "attempt": 2}]
    elif name != "with a Trainer":
        tasks.append({"round": 2, "role": "fine_tune"})
    played = play(SCRIPTS[name], Path(folder), pods, tasks)
    if os.environ.get("RANK", "0") == "0":
        found = recorded | {"warnings": played.warnings, "log": played.log}
        Path(folder, "recorded.json").write_text(json.dumps(found))


if __name__ == "__main__":
    main(*sys.argv[1:])
