"""Writes the model card of an export: a README.md in the format of the Hugging Face Hub.

At a site, the manifest and most of the origin come from the coordinator, so no value may become
Markdown, HTML or a link.
"""

import json
import os
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import yaml

from fedtrain.cards import card_code, card_serving
from fedtrain.cards.export_files import ModelKind, describe_export
from fedtrain.common import file_status
from fedtrain.common.printable import escape_unprintable
from fedtrain.contract import (
    CHECKED_PARTICIPANTS,
    GUARANTEE_VERSION,
    GUARANTEE_VOID,
    HEAD_CONFIG_FILE,
    HISTORY_FILE,
    MANIFEST_FILE,
    MEMORIZATION_CAVEAT,
    MEMORIZATION_LIMITS,
    NO_PRIVACY,
    REHEARSAL,
    SCHEMA_FILE,
    SHARED_NOISE_CONDITION,
    LabelSection,
    TrainingFacts,
    TrainingRecord,
    decode_history,
    encode_history,
    explain_overlap,
    is_without_noise,
    read_global_history,
    select_scores,
)

FILE = "README.md"
ADAPTER_CONFIG = "adapter_config.json"
_FINE_TUNING_METRICS = "metrics.json"
FINE_TUNED_NOTE = (
    "One participant fine-tuned it on its own data, without differential privacy, so **this model "
    "is not private**: share it only as you would share that data."
)
NOT_GUARANTEED = "not guaranteed"
"""The start of a statement about privacy that promises nothing, and so needs no caveat."""
_UNKNOWN_EARLY = (
    "unknown, and do not rely on any noise in it: it may come from fedtrain before 0.3.0, whose "
    "noise was predictable"
)
_UNKNOWN_START = (
    "not covered: fedtrain does not know what the initial weights or a base model were trained on"
)
_KNOWN_START = (
    "see the earlier trainings below. Whatever else went into the initial weights or a base model "
    "is not covered"
)
_ADAPTER_NOTE = (
    "\nThis is an adapter, so `adapter_config.json` must name its base model, which `fedtrain "
    "export --base` sets. `fedtrain export --merge` writes a whole model instead, which "
    "Transformers and inference servers open without PEFT."
)
_NARROW_NOTE = (
    "\nFine-tuning can make a language model answer every prompt in the form of its training "
    "records, so it may no longer follow other instructions. No score measures that, so use it "
    "only for prompts like those it was trained on."
)
_HUB_NAME = re.compile(r"\w[\w.-]*(/\w[\w.-]*)?")
_CONTROL = re.compile(r"[\x00-\x08\x0a-\x1f\x7f-\x9f\ud800-\udfff]")
_PLAIN = re.compile(r"[A-Za-z0-9 ,.:;+/'_-]*")
_MARKUP = re.compile(r"://|www\.|(?<![A-Za-z0-9])_|_(?![A-Za-z0-9])", re.IGNORECASE)


def write_card(folder: Path, out: Path, origin: TrainingFacts | None, base: str | None) -> None:
    """Describe the global model in `folder`, unless `out` has a README.md already.

    Args:
        folder: The folder of the global model.
        out: The folder of its export, with the recipe's settings if there are any.
        origin: What is known about the training, which adds metrics and the privacy budget.
        base: The value of `--base`.
    """
    manifest = json.loads((folder / MANIFEST_FILE).read_text(encoding="utf-8"))
    history = _complete_history(folder, out, manifest, origin)
    if file_status.exists(out / FILE):
        return
    is_adapter = file_status.exists(out / "adapter_model.safetensors")
    card = render_card(
        manifest,
        origin,
        _find_base(folder, origin, base),
        is_adapter=is_adapter,
        history=history,
        code=card_code.choose_code(out, origin.system_prompt if origin else None),
        serving=card_serving.describe_serving(out),
        generates=describe_export(out).kind in (ModelKind.CAUSAL, ModelKind.TEXT_TO_TEXT),
        is_fine_tuned=file_status.exists(folder / _FINE_TUNING_METRICS)
        and not manifest.get("accepted"),
    )
    (out / FILE).write_text(card, encoding="utf-8")


def render_card(
    manifest: Mapping[str, Any],
    origin: TrainingFacts | None,
    base: tuple[str | None, str | None],
    *,
    is_adapter: bool,
    history: Sequence[TrainingRecord] = (),
    code: str | None = None,
    serving: str | None = None,
    generates: bool = False,
    is_fine_tuned: bool = False,
) -> str:
    """The card's text. `base` is the base model's name on the Hub and its revision, if known.
    `history` ends with the model's own training, and defaults to what the manifest says. `code`
    opens the model, and `serving` says how to serve it."""
    name, revision = base
    accepted = manifest.get("last_accepted", {})
    absent = sorted(set(origin.participants) - set(accepted)) if origin and accepted else []
    *earlier, own = history or read_global_history(manifest, "")
    if origin is not None:
        own = replace(own, privacy=origin.privacy)
    intro = "This model was trained with fedtrain, by federated learning."
    if is_fine_tuned:
        intro += f" {FINE_TUNED_NOTE}"
        own = replace(own, privacy=NO_PRIVACY)
    if manifest["round"] == 0:  # so a privacy budget says nothing about it
        intro = "fedtrain did not train this model; it only evaluated it, or started from it."
        own = replace(own, privacy=None)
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
        "Participants": ", ".join(sorted(accepted)) or None,
        "Participants without an update": ", ".join(absent) or None,
        "Differential privacy": _qualify(own),
        "Starting model": _KNOWN_START if earlier else _UNKNOWN_START,
        f"Digest of the {'fine-tuned' if is_fine_tuned else 'global'} model": manifest["digest"],
    }
    if origin is not None:
        rows["Settings"] = "; ".join(origin.settings or ()) or None
        for metric, value in sorted(select_scores(origin.metrics).items()):
            rows[f"Metric {metric}"] = f"{value:.4g}, {origin.bases.get(metric, '')}".rstrip(", ")
    if origin is not None and not is_fine_tuned:
        for heading, text in origin.verdict:
            rows[heading] = text
    lines = [
        "---",
        yaml.safe_dump({key: value for key, value in header.items() if value}) + "---\n",
        f"# {'Federated model' if origin is None else quote(origin.name)}\n",
        f"{intro}\n",
        "| | |\n|---|---|",
        *(format_row((key, value)) for key, value in rows.items() if value is not None),
        *_render_history([*earlier, own]),
    ]
    if generates and manifest["round"]:
        lines.append(_NARROW_NOTE)
    if generates:
        lines.append(_describe_check(origin, manifest["round"], is_fine_tuned=is_fine_tuned))
    if origin is not None and origin.labels is not None and not is_fine_tuned:
        lines += _render_labels(origin.labels)
    if code is not None:
        lines.append(f"\nOpen it with:\n\n```python\n{code}\n```")
    if code is not None and is_adapter:
        lines.append(_ADAPTER_NOTE)
    if serving is not None:
        lines.append(f"\n{serving}")
    if origin is not None and origin.system_prompt:
        # In an indented block, Markdown and HTML in the prompt stay text.
        prompt = [_CONTROL.sub("\ufffd", line) for line in origin.system_prompt.splitlines()]
        lines += [
            "\nIt was trained with this system prompt, so send it with every request:\n",
            *(f"    {line}" for line in prompt),
        ]
    return "\n".join(lines) + "\n"


def format_row(cells: Iterable[object]) -> str:
    """A row of a Markdown table."""
    return f"| {' | '.join(quote(str(cell)) for cell in cells)} |"


def quote(text: str) -> str:
    """Markdown that shows `text` literally, within one line or table cell."""
    if _PLAIN.fullmatch(text) and not _MARKUP.search(text):
        return text
    line = escape_unprintable(re.sub(r"\r?\n|\t", " ", text))
    return "`" + line.replace("`", r"\x60").replace("|", r"\x7c") + "`"


def _complete_history(
    folder: Path, out: Path, manifest: Mapping[str, Any], origin: TrainingFacts | None
) -> list[TrainingRecord]:
    """The model's trainings. The export's file gets what `origin` knows about the last of them, so
    that later models repeat what this card says."""
    file = out / HISTORY_FILE
    if not file_status.exists(file):
        return read_global_history(manifest, (folder / SCHEMA_FILE).read_text(encoding="utf-8"))
    weights, history = decode_history(file.read_text(encoding="utf-8"))
    if origin is not None:
        history[-1] = replace(history[-1], name=origin.name, privacy=origin.privacy)
        file.write_text(encode_history(weights, history), encoding="utf-8")
    return history


def _qualify(record: TrainingRecord) -> str | None:
    """A training's guarantee, with what limits it. No file says which version drew the noise."""
    if record.privacy is None or record.privacy == NO_PRIVACY:
        return record.privacy
    if record.privacy.startswith(NOT_GUARANTEED):  # a site's ledger knows who drew the noise
        return record.privacy
    # A result that a site has stored may say "patient".
    stated = "this training only: " + record.privacy.replace("each patient", "each person")
    if record.is_early and not _shares_noise(record):  # which those versions refuse
        return f"{stated}, but do not rely on it: the noise may come from fedtrain before 0.3.0"
    return f"{stated}; provided that every participant ran {GUARANTEE_VERSION}"


def _describe_check(origin: TrainingFacts | None, number: int, *, is_fine_tuned: bool) -> str:
    """Who has checked whether the model repeats records. The results belong to their owners."""
    risk = "\nA model that was trained without a privacy budget can repeat its training records."
    held = "The members of its training hold the model already."
    if is_fine_tuned:
        held = "The members of its training hold the shared model that it began with."
    if origin is None:
        return f"{risk} The files that this card was made from record no check for that. {held}"
    count = 0 if is_fine_tuned else int(origin.metrics.get(CHECKED_PARTICIPANTS, 0))
    if not count:
        return f"{risk} **No check for that was reported for this model.** {held}"
    who = "1 participant" if count == 1 else f"{count} participants"
    return (
        f"{risk} For this model, of round {number}, {who} looked for long repeated passages in a "
        "sample of records. **This card does not say what was found**, so ask them before you "
        f"release it. {MEMORIZATION_CAVEAT} {MEMORIZATION_LIMITS}"
    )


def _shares_noise(record: TrainingRecord) -> bool:
    return SHARED_NOISE_CONDITION in (record.privacy or "")


def _render_labels(table: LabelSection) -> Iterator[str]:
    yield f"\n{table['title']}:\n"
    yield format_row(table["headers"]) + "\n|---|---:|---:|---:|---:|"
    yield from map(format_row, table["rows"])
    yield from (f"\n{quote(note)}" for note in table["notes"])


def _render_history(history: Sequence[TrainingRecord]) -> Iterator[str]:
    """The lines below the table: the earlier trainings, and how to read their guarantees."""
    private = [one for one in history if one.privacy not in (None, NO_PRIVACY, REHEARSAL)]
    if private and any(is_without_noise(one.privacy, one.round) for one in history[:-1]):
        yield f"\n**{GUARANTEE_VOID}**"
    if earlier := history[:-1]:
        yield "\nIts starting model came from these trainings, according to its files:\n"
        yield "| Training | Rounds | Participants | Digest | Differential privacy |"
        yield "|---|---|---|---|---|"
        for one in earlier:
            privacy = _qualify(one) or (_UNKNOWN_EARLY if one.is_early else "unknown")
            names = ", ".join(one.participants or ["unknown"])
            yield format_row((one.name or "unknown", one.round, names, one.digest, privacy))
        yield (
            "\nIf a person's records were in several of the trainings on this card, their total "
            "is at most the sum of the epsilons and of the deltas, but a single training without "
            "differential privacy leaves no guarantee."
        )
    if any(map(_shares_noise, history)):
        yield (
            "\nWith shared noise, each participant adds only a part of the noise, and secure "
            "aggregation hides its update. Participants collude if one observer has their keys or "
            "knows their noise."
        )
    if private:
        yield "\n" + explain_overlap(shares_noise=any(map(_shares_noise, private)))
    if any(one.is_early and not _shares_noise(one) for one in private):
        yield (
            "\nBefore version 0.3.0, fedtrain's noise was predictable and could be subtracted from "
            "an update. This card cannot tell which version each participant ran."
        )


def _find_base(
    folder: Path, origin: TrainingFacts | None, given: str | None
) -> tuple[str | None, str | None]:
    """The base model's name and revision on the Hub. A folder means nothing to a card's reader."""
    candidates: list[tuple[Any, Any]] = [] if given is None else [given.partition("@")[::2]]
    path = folder / (
        HEAD_CONFIG_FILE if file_status.exists(folder / HEAD_CONFIG_FILE) else ADAPTER_CONFIG
    )
    try:
        config = json.loads(path.read_text(encoding="utf-8")) if file_status.exists(path) else {}
        candidates.append((config.get("base_model_name_or_path"), config.get("revision")))
    except ValueError, AttributeError:
        pass  # A script may publish any text under this name, and then it names no base model.
    if origin is not None:
        candidates.append((origin.hub, origin.commit))
    for name, revision in candidates:
        if isinstance(name, str) and _HUB_NAME.fullmatch(name) and not os.path.isdir(name):
            return name, revision or None
    return None, None
