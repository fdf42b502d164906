"""Runs the plan in FLARE's simulator, with the options of its example hello-huggingface."""

import json
from pathlib import Path

from nvflare.app_opt.pt.recipes.fedavg import FedAvgRecipe
from nvflare.client.config import ExchangeFormat
from nvflare.recipe import SimEnv

if __name__ == "__main__":
    plan = json.loads(Path("plan.json").read_text())
    recipe = FedAvgRecipe(
        name="bench",
        model={"class_path": "flare_model.Adapter"},
        min_clients=plan["participants"],
        num_rounds=plan["rounds"],
        train_script="flare_client.py",
        launch_external_process=True,
        server_expected_format=ExchangeFormat.PYTORCH,
        key_metric="",
        enable_tensor_disk_offload=True,
    )
    recipe.add_server_file("flare_model.py")
    workspace = str(Path("flare").resolve())
    recipe.execute(SimEnv(num_clients=plan["participants"], workspace_root=workspace))
