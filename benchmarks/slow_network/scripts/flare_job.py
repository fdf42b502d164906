"""Submits FLARE's FedAvg recipe to a running server."""

import argparse
import time
from pathlib import Path

import work
from nvflare.app_opt.pt.recipes.fedavg import FedAvgRecipe
from nvflare.client.config import ExchangeFormat
from nvflare.recipe.prod_env import ProdEnv

parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("kit", type=Path, help="the administrator's startup kit")
parser.add_argument("sites", type=int)
parser.add_argument("rounds", type=int)
parser.add_argument("--quantization", help="FLARE's quantization_type, for both directions")
parser.add_argument("--poll", type=float, help="seconds between polls for tasks and results")
options = parser.parse_args()


class Recipe(FedAvgRecipe):
    def _get_controller_kwargs(self):
        faster = {"task_check_period": options.poll} if options.poll else {}
        return super()._get_controller_kwargs() | faster


recipe = Recipe(
    name="bench",
    model={"class_path": "work.Model"},
    min_clients=options.sites,
    num_rounds=options.rounds,
    train_script="flare_site.py",
    server_expected_format=ExchangeFormat.PYTORCH,  # streams tensors, without a detour via numpy
)
# Large transfers need longer timeouts; FLARE would otherwise repeat them.
recipe.add_client_config({"get_task_timeout": 600, "submit_task_result_timeout": 600})
if options.quantization:
    from flare_filters import Dequantizer, Quantizer

    recipe.add_server_output_filter(Quantizer(options.quantization), tasks=["train"])
    recipe.add_client_input_filter(Dequantizer(), tasks=["train"])
    recipe.add_client_output_filter(Quantizer(options.quantization), tasks=["train"])
    recipe.add_server_input_filter(Dequantizer(), tasks=["train"])
if options.poll:
    recipe.add_server_config({"server": {"task_request_interval": options.poll}})
(work.FOLDER / "submitted.txt").write_text(str(time.time()))
recipe.execute(ProdEnv(str(options.kit), login_timeout=30, username=options.kit.name))
