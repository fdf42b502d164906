"""Writes the model card of an export: a README.md in the format of the Hugging Face Hub."""

import json
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from fedoperator.api.training import Training
from fedtrain.contract import MANIFEST_FILE

FILE = "README.md"
_HUB_NAME = re.compile(r"\w[\w.-]*(/\w[\w.-]*)?")


def write_card(folder: Path, out: Path, training: Training | None, base: str | None) -> None:
    """Describe the global model in `folder`, unless `out` has a README.md already.

    Args:
        folder: The folder of the global model.
        out: The folder of its export.
        training: The training, which adds metrics and the privacy budget, or None if unknown.
        base: The value of `--base`.
    """
    if (out / FILE).exists():
        return
    manifest = json.loads((folder / MANIFEST_FILE).read_text(encoding="utf-8"))
    is_adapter = (out / "adapter_model.safetensors").exists()
    found = _find_base(folder, training, base)
    card = render_card(manifest, training, found, is_adapter=is_adapter)
    (out / FILE).write_text(card, encoding="utf-8")


def render_card(
    manifest: Mapping[str, Any],
    training: Training | None,
    base: tuple[str | None, str | None],
    *,
    is_adapter: bool,
) -> str:
    """The card's text. `base` is the base model's name on the Hub and its revision, if known."""
    name, revision = base
    header = {
        "base_model": name,
        "library_name": "peft" if is_adapter else None,
        "tags": ["fedtrain", "federated-learning"],
    }
    rows = {
        "Base model": name,
        "Revision of the base model": revision,
        "Digest of the base model": manifest.get("base_model"),
        "Rounds": manifest["round"],
        "Participants": ", ".join(sorted(manifest.get("last_accepted", {}))) or None,
        "Differential privacy": _describe_privacy(manifest, training),
        "Digest of the global model": manifest["digest"],
    }
    if training is not None and training.status.evaluated_round == manifest["round"]:
        rows |= {f"Metric {k}": f"{v:.4g}" for k, v in sorted(training.status.metrics.items())}
    lines = [
        "---",
        yaml.safe_dump({key: value for key, value in header.items() if value}) + "---\n",
        f"# {'Federated model' if training is None else training.name}\n",
        "This model was trained with fedtrain, by federated learning.\n",
        "| | |\n|---|---|",
        *(f"| {key} | {value} |" for key, value in rows.items() if value is not None),
    ]
    if training is not None and training.spec.recipe and training.spec.recipe.system_prompt:
        # In an indented block, Markdown and HTML in the prompt stay text.
        prompt = [f"    {line}" for line in training.spec.recipe.system_prompt.splitlines()]
        lines += [
            "\nIt was trained with this system prompt, so send it with every request:\n",
            *prompt,
        ]
    return "\n".join(lines) + "\n"


def _describe_privacy(manifest: Mapping[str, Any], training: Training | None) -> str | None:
    if training is None:
        spent = [one["epsilon"] for one in manifest["accepted"] if one.get("epsilon") is not None]
        # A manifest does not say what participants who missed its round have spent.
        return f"epsilon {max(spent)} among the last round's participants" if spent else None
    budget = training.spec.budget
    if budget is None:
        return "none"
    return f"at most epsilon {budget.epsilon:g} for each patient, with delta {budget.delta:g}"


def _find_base(
    folder: Path, training: Training | None, given: str | None
) -> tuple[str | None, str | None]:
    """The base model's name and revision on the Hub. A folder means nothing to a card's reader."""
    candidates: list[tuple[Any, Any]] = [] if given is None else [given.partition("@")[::2]]
    path = folder / "adapter_config.json"
    try:
        config = json.loads(path.read_text(encoding="utf-8")) if path.exists() else {}
        candidates.append((config.get("base_model_name_or_path"), config.get("revision")))
    except (ValueError, AttributeError):
        pass  # A script may publish any text under this name, and then it names no base model.
    if training is not None and training.status.base is not None:
        candidates.append((training.status.base.hub, training.status.base.commit))
    for name, revision in candidates:
        if isinstance(name, str) and _HUB_NAME.fullmatch(name) and not Path(name).is_dir():
            return name, revision or None
    return None, None
