"""Downloads a training's final model, and publishes it in `results/` with a single rename.

The work happens in `results/.tmp-<uid>/`, where any later attempt continues it.
"""

import contextlib
import functools
import itertools
import json
import os
import secrets
import shutil
from dataclasses import dataclass
from pathlib import Path

from fedoperator.common import files
from fedoperator.common.errors import UsageError
from fedoperator.common.yaml_text import dump_yaml
from fedoperator.protocol.notices import TrainingResult
from fedoperator.runtime.run_directory import RunDir
from fedoperator.sites.agent.models import download, patches, programs
from fedoperator.sites.agent.results import figures
from fedoperator.sites.agent.transport.client import GatewayClient
from fedoperator.sites.records import nofollow, storage
from fedoperator.sites.records.ledger import spending
from fedoperator.sites.records.results import adapted, final_models
from fedoperator.sites.records.results.final_models import Origin
from fedoperator.sites.records.results.history import Entry
from fedoperator.sites.records.results.lines import describe_choice
from fedoperator.verdicts import fine_tuned
from fedtrain import contract
from fedtrain.cards import model_card, recipe_file
from fedtrain.common import atomic, file_status
from fedtrain.contract import CHECKED_PARTICIPANTS

_EXPORT_PREFIX = "export-"
_MANIFEST_LIMIT = 2**25


class ResultInvalid(ValueError):
    """The gateway has sent something that is not the announced model, or cannot be exported."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ResultDownload:
    """The download of one training's final model.

    Args:
        is_local: Whether users open the result where the agent runs, so that an adapter can name
            the site's copy of its base model.
    """

    folder: RunDir
    site: str
    uid: str
    entry: Entry
    notice: TrainingResult
    is_local: bool

    @property
    def size(self) -> int:
        return sum(self.notice.files.values())

    @property
    def _route(self) -> tuple[str, ...]:
        return "trainings", self.uid, "result"

    @property
    def _staging(self) -> Path:
        return self.folder.root / final_models.FOLDER / f"{contract.TEMPORARY_PREFIX}{self.uid}"

    @property
    def _received(self) -> Path:
        """Named after the digest, so that the rest of another model is never taken for it."""
        return self._staging / self.notice.digest.partition(":")[2][:64]

    def run(self, client: GatewayClient, rebuild: patches.Rebuild | None) -> tuple[Path, str]:
        """Store the result, unless it is there already, and return its folder and, if `rebuild`
        has failed so that the whole model was downloaded, the reason.

        Raises ResultInvalid, ModelDamaged, OSError, GatewayRejected and RequestCancelled.
        """
        target, notice, fault = self._choose_target(), self.notice, ""
        if not file_status.lexists(target):
            self._recover()
            download.check_space(self._staging, 2 * self.size, "it")  # the model and its export
            if rebuild is not None and not file_status.exists(self._received):
                fault = rebuild.run(client, self._received)
            download.fetch_model(client, self._route, notice.files, self._received, notice.digest)
            try:
                self._check_manifest()
                out = self._export(client)
            except ValueError:
                # A file may have changed on the disk, so the next attempt verifies them all again.
                self._received.rename(storage.unfinished_folder(self._received))
                raise
            self._received.rename(out / final_models.RECEIVED)
            _move_durably(out, target)
        shutil.rmtree(self._staging, ignore_errors=True)
        return target, fault

    def plan_rebuild(self) -> patches.Rebuild | None:
        """How to make the result from a global model at the site, or None if that saves nothing
        or a whole download has begun."""
        training = self.folder.exchange / contract.training_folder(self.entry.name, self.uid)
        notice, models = self.notice, storage.list_models(self.folder, training)
        # Patches only lead forward, and the best model may be older than those at the site.
        models = [path for path in models if int(path.parent.name) <= notice.round]
        # An error here would end the agent, whereas the download reports it and tries again.
        has_begun = os.path.lexists(storage.unfinished_folder(self._received))
        if has_begun or not models or contract.MANIFEST_FILE not in notice.files:
            return None
        base = models[-1]
        size = notice.patches.get(base.relative_to(training).as_posix(), self.size)
        if storage.read_digest(self.folder, base) == notice.digest:  # the site has evaluated it
            size = 0
        if size >= self.size:
            return None
        return patches.Rebuild(
            folder=self.folder,
            route=self._route,
            files=notice.files,
            digest=notice.digest,
            base=base,
            size=size,
        )

    def list_score_caveats(self) -> list[str]:
        """Lines for the owner, if the site's own scores favor the initial model or are unusable."""
        result = self._describe()
        return final_models.list_score_caveats(result.figures, result.criterion)

    def store_adapted(self, client: GatewayClient, result: Path) -> list[str]:
        """Put the participants' fine-tuned models beside the `result`, and return a line for the
        owner about each. One that cannot be copied stays where it is. Raises RequestCancelled."""
        lines = []
        for name, tuned in figures.list_adapted(self.entry, self.notice.digest).items():
            if lost := figures.describe_loss(name, tuned, is_local=self.is_local):
                lines.append(lost)
                continue
            target = result.with_name(result.name + adapted.SUFFIX) / name
            where = str(target)
            if tuned.claim is not None:  # the agent cannot mount it
                where = figures.locate_adapted(self.folder, name, tuned)
            elif not os.path.lexists(target):  # after an error, the copy below reports it
                try:
                    self._copy_adapted(client, name, tuned.folder, target)
                except (OSError, ValueError) as error:
                    where = figures.locate_adapted(self.folder, name, tuned)
                    lines.append(f"cannot copy the fine-tuned model of {name}: {error}")
            lines.append(f"the fine-tuned model of {name}, which is not private, is in {where}")
        return [*lines, fine_tuned.MAY_FORGET] if lines else []

    def _copy_adapted(self, client: GatewayClient, name: str, source: str, target: Path) -> None:
        export = functools.partial(self._convert, client)
        scratch, out = self.folder.scratch(name), self._staging / secrets.token_hex(4) / name
        try:
            adapted.store(scratch, scratch / source, out, self._describe(), export)
            target.parent.mkdir(exist_ok=True)
            _move_durably(out, target)
        finally:
            shutil.rmtree(self._staging, ignore_errors=True)

    def _choose_target(self) -> Path:
        """The folder that has this result already, or else the first name that is not taken."""
        name = contract.training_folder(self.entry.name, self.uid)
        for number in itertools.count(1):
            path = self._staging.with_name(name if number == 1 else f"{name}-{number}")
            if not file_status.lexists(path):
                break
            with contextlib.suppress(UsageError):  # the owner has put something else there
                found = final_models.read_result(path)
                if (found.uid, found.digest) == (self.uid, self.notice.digest):
                    break
        return path

    def _recover(self) -> None:
        """Keep what earlier attempts have downloaded of this model, and delete all the rest."""
        self._staging.mkdir(parents=True, exist_ok=True)
        for moved in self._staging.glob(
            f"{_EXPORT_PREFIX}{self._received.name}-*/{final_models.RECEIVED}"
        ):
            moved.rename(self._received)
        for path in self._staging.iterdir():
            if not path.name.endswith(self._received.name):
                shutil.rmtree(path, ignore_errors=True)

    def _check_manifest(self) -> None:
        text = nofollow.read_text(
            self._staging, self._received / contract.MANIFEST_FILE, _MANIFEST_LIMIT
        )
        manifest = json.loads(text)
        if (manifest.get("training"), manifest.get("round")) != (self.uid, self.notice.round):
            raise ResultInvalid("its manifest names another training or round")

    def _export(self, client: GatewayClient) -> Path:
        """Convert the model, and describe it. The folder is new for each attempt, because the
        process of a killed agent may still be writing to the last one."""
        prefix = f"{_EXPORT_PREFIX}{self._received.name}-"
        out = self._staging / f"{prefix}{secrets.token_hex(4)}"
        self._convert(client, self._received, out)
        result, base = self._describe(), self._find_local_base()
        recipe_file.write_settings(
            self._received, out, result.recipe.to_dict() if result.recipe else None
        )
        model_card.write_card(self._received, out, result.origin.to_facts(), None)
        choice = describe_choice(result.round, result.last_round)
        with (out / model_card.FILE).open("a", encoding="utf-8") as card:
            card.write(figures.render_section(self.entry, result.figures, result.criterion, choice))
            if base is not None and self._is_adapter:
                card.write(
                    "\nThe adapter loads its base model from the site's copy in "
                    f"{model_card.quote(str(base))}. To use it on another machine, run "
                    "`fedtrain export` on this folder.\n"
                )
        (out / final_models.RESULT_FILE).write_text(dump_yaml(result.to_dict()), encoding="utf-8")
        return out

    def _convert(self, client: GatewayClient, model: Path, out: Path) -> None:
        """Export a model that is laid out like a global one. Raises ResultInvalid."""
        base = self._find_local_base()
        # The agent never goes to the Hub for a name that the coordinator chose.
        option = "--head-only" if base is None else f"--base={base}"
        with programs.preload_module(client, "fedtrain.export") as export:
            code, last = export([str(model), str(out), option])
        if code != os.EX_OK:
            raise ResultInvalid(last or f"its conversion ended with exit code {code}")

    @property
    def _is_adapter(self) -> bool:
        return model_card.ADAPTER_CONFIG in self.notice.files

    def _find_local_base(self) -> Path | None:
        """The site's copy of the base model, which an adapter names and a whole model copies
        files from."""
        if not self.entry.base or (self._is_adapter and not self.is_local):
            return None
        path = self.folder.root / self.entry.base
        return path if file_status.is_dir(path) else None

    def _describe(self) -> final_models.StoredResult:
        entry, notice = self.entry, self.notice
        origin = Origin(
            name=entry.name,
            privacy=spending.describe(
                self.folder.root, self.site, self.uid, entry.privacy, entry.exposure
            ),
            metrics={CHECKED_PARTICIPANTS: notice.card.checked} if notice.card.checked else {},
            hub=notice.card.base_hub,
            commit=notice.card.base_commit,
            system_prompt=notice.card.system_prompt,
            missing_evaluators=notice.card.missing_evaluators,
            missing_updates=notice.card.missing_updates,
            missing_at_end=notice.card.missing_at_end,
        )
        return final_models.StoredResult(
            uid=self.uid,
            round=notice.round,
            last_round=notice.last_round,
            digest=notice.digest,
            origin=origin,
            base=entry.base,
            figures=figures.select(entry, notice.digest),
            metric=notice.card.metric,
            less_is_better=notice.card.less_is_better,
            recipe=entry.recipe,
        )


def _move_durably(folder: Path, target: Path) -> None:
    for path in (*folder.rglob("*"), folder):
        if file_status.is_dir(path):
            atomic.sync_folder(path)
        else:
            files.sync(path)
    folder.rename(target)
    atomic.sync_folder(target.parent)
