"""Runs `fedtrain plan` on a recipe whose base model has only a config."""

import json
from pathlib import Path
from typing import Any

import pytest
import yaml

from benchmarks.gpu_memory.rows import LLAMA_8B
from fedoperator.cli import main

GIB = 2**30


def with_gpus(count: int, **more: Any) -> dict[str, Any]:
    resources = {"requests": {"cpu": 2, "memory": "8Gi"}, "limits": {"nvidia.com/gpu": count}}
    return {"image": "x", "resources": resources, **more}


def a_participant(name: str, **more: Any) -> dict[str, Any]:
    return {"name": name, "data": {"claimName": name}, "scratch": {"claimName": f"{name}-s"}} | more


class Planner:
    def __init__(self, folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.folder, self.file, self._capsys = folder, folder / "training.yaml", capsys

    def run(
        self,
        *options: str,
        config: Any = LLAMA_8B,
        recipe: Any = None,
        has_recipe: bool = True,
        **spec: Any,
    ) -> tuple[int, str]:
        """With a `config`, that is the base model's in the claim's folder."""
        data = {"files": ["train.jsonl"], "oneRecordPerPatient": True}
        whole = {
            "rounds": 2,
            "model": {"base": {"claimName": "base"}},
            "recipe": {"name": "SFT", "data": data, "maxLength": 2048, **(recipe or {})},
            "trainer": with_gpus(1),
            "participants": [a_participant("north")],
            "exchange": {"size": "1Ti"},
        }
        if not has_recipe:
            del whole["recipe"]
        about = {"apiVersion": "fedtrain.dev/v1alpha1", "kind": "FederatedTraining"}
        document = {**about, "metadata": {"name": "x"}, "spec": whole | spec}
        self.file.write_text(yaml.safe_dump(document))
        if config is not None:
            (self.folder / "config.json").write_text(json.dumps(config))
            options = (*options, "--claim", f"base={self.folder}")
        code, printed = main.main(["plan", str(self.file), *options]), self._capsys.readouterr()
        return code, printed.out or printed.err

    def list_groups(self, *options: str, **given: Any) -> Any:
        output = self.run("-o", "json", *options, **given)[1]
        assert output.startswith("{"), output
        return json.loads(output)["gpu_memory"]

    def judge(self, card: str, **given: Any) -> Any:
        return self.list_groups("--gpu-memory", card, **given)[0]["cards"][0]

    def count(self, **given: Any) -> float:
        """The GiB of tensors."""
        return float(self.list_groups(**given)[0]["tensors"] / GIB)
