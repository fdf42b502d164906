"""A participant with FLARE's client API for Hugging Face; one trainer serves all rounds."""

import os
import sys

import nvflare.client.hf as flare

sys.path.insert(0, os.environ["BENCH_FOLDER"])
from with_trl import PLAN, build_trainer, load_model, load_records

flare.init()
part = int(flare.get_site_name().removeprefix("site-")) - 1
trainer = build_trainer(load_model(), load_records(part), part, steps=PLAN.rounds * PLAN.steps)
flare.patch(trainer, local_steps=PLAN.steps)
while flare.is_running():
    trainer.train()
