"""Follows spec.participants in the file of `fedtrain run --listen`, so that a site can join or
leave the training without a restart."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from fedoperator.api.training import Training
from fedoperator.client import manifest
from fedoperator.common.errors import UsageError
from fedoperator.common.file_stamps import Stamp, read_stamp
from fedoperator.local import ledgers, site_keys, validation
from fedoperator.local.console import Console
from fedoperator.local.devices.chooser import DeviceChooser
from fedoperator.runtime.gateway import site_offers
from fedoperator.runtime.local_commands import Machine


@dataclass(slots=True)
class ParticipantWatcher:
    """Applies edits of the participants in `file`, whose training was `document` at the start."""

    file: Path
    document: dict[str, Any]
    machine: Machine
    devices: DeviceChooser
    output: Console
    _stamp: Stamp = None

    def update(self, training: Training) -> Training:
        """Return the training with the file's participants, or unchanged after saying why."""
        if (stamp := read_stamp(self.file)) == self._stamp or training.status.terminal:
            return training
        self._stamp = stamp
        try:
            return self._apply(manifest.load(str(self.file)), training)
        except manifest.UnreadableError:
            return training  # `SiteKeyWatcher` reports a file that is not YAML
        except UsageError as error:
            for line in str(error).splitlines():
                self.output.warn(f"{self.file}: {line}")
            self.output.warn(f"{self.file}: the training continues with the same participants")
            return training

    def _apply(self, found: manifest.Manifest, training: Training) -> Training:
        old, new = self.document["spec"], found.training.get("spec")
        if not isinstance(new, dict):
            raise UsageError("spec: is missing")
        fields = sorted(map(str, (old.keys() | new.keys()) - {"participants", "suspend"}))
        if others := [f"spec.{name}" for name in fields if old.get(name) != new.get(name)]:
            remedy = "to apply this, press Ctrl-C and rerun the same command"
            self.output.warn(f"{self.file}: {', '.join(others)} changed; {remedy}")
        if new.get("participants") == old["participants"]:
            return training
        changes = {"participants": new.get("participants"), "suspend": training.spec.suspend}
        document = {**self.document, "spec": old | changes}
        edited = validation.validate_training(document, training)
        # A site that is already in the training may lack its FederatedSite, which revokes it.
        known: dict[str, Sequence[str]] = {p.site: () for p in training.spec.participants if p.site}
        validation.check_sites(edited.spec, {**known, **site_keys.collect_keys(found.sites)[0]})
        local_spec = site_offers.without_sites(edited.spec)
        if problems := list(self.machine.find_problems(local_spec)):
            raise UsageError("\n".join(problems))
        decision = self.devices.decide_edit(local_spec)
        ledgers.carry_over(edited, local_spec, self.machine)
        self.machine.folder.write_training(edited)
        self.document = document
        before, after = ({p.name for p in one.spec.participants} for one in (training, edited))
        for verb, names in (("added", after - before), ("removed", before - after)):
            for name in sorted(names):
                self.output.info(f"{verb} the participant {name}")
        self.devices.adopt(decision)
        return edited
