"""Follows the FederatedSites in the file of `fedtrain run --listen`, so that adding or removing a
key takes effect without a restart, and registers the keys of invited sites there."""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from fedoperator.client import invited_sites, manifest
from fedoperator.common.errors import UsageError
from fedoperator.common.file_stamps import Stamp, read_stamp
from fedoperator.local import validation
from fedoperator.runtime.gateway import invitation_files
from fedoperator.runtime.gateway.gateway_process import GatewayProcess, SiteKeys
from fedoperator.runtime.signals import Signals
from fedtrain.common import file_status


class SiteKeyWatcher:
    """Passes changed keys from the manifest `file` to the gateway."""

    def __init__(self, file: Path, gateway: GatewayProcess) -> None:
        self._file = file
        self._gateway = gateway
        self._stamp: Stamp = None
        self._out = gateway.run_dir.root
        self._registered: tuple[Stamp, Stamp] | None = None

    def poll(self) -> None:
        """Register proposed keys, and follow the file. A fault in it must not end the training."""
        try:
            if file_status.exists(self._out / invitation_files.PROPOSALS_FILE):
                self._register()
        except (UsageError, manifest.UnreadableError) as error:
            self._gateway.warn(f"cannot register the keys of invited sites: {error}")
        self._follow()

    def wait_for_invited(self, signals: Signals) -> manifest.Manifest | None:
        """Serve until the manifest is complete, and return it, or None after a signal. Raises
        UsageError, also when an invitation expires."""
        said = ""
        while not signals.received:
            if self._register():
                found = manifest.load_valid(str(self._file), for_cluster=False)
            self._follow()
            self._gateway.poll()
            if not invited_sites.is_incomplete(found):
                return found
            if (wait := invited_sites.describe_wait(found, self._file)) != said:
                self._gateway.info(said := wait)
            signals.wait(1.0)
        return None

    def _register(self) -> bool:
        """Returns whether the file or the proposals have changed since the last call."""
        stamps = read_stamp(self._file), read_stamp(self._out / invitation_files.PROPOSALS_FILE)
        if stamps == self._registered:
            return False
        self._registered = stamps
        for line in invited_sites.register(self._file, invitation_files.read_proposals(self._out)):
            self._gateway.info(line)
        return True

    def _follow(self) -> None:
        """Read the file if it has changed. If it is not YAML, the keys stay as they are."""
        if (stamp := read_stamp(self._file)) == self._stamp:
            return
        self._stamp, gateway = stamp, self._gateway
        try:
            documents = manifest.parse_resources(manifest.read_text(str(self._file)))
        except manifest.UnreadableError as error:
            gateway.warn(f"{self._file}: {error}; the gateway still accepts the previous keys")
            return
        sites = list(filter(manifest.is_site, documents))
        keys, problems = collect_keys(sites)
        for problem in problems:
            gateway.warn(f"{self._file}: {problem}")
        changes = list(describe_changes(gateway.keys, keys))
        if keys != gateway.keys:
            gateway.set_keys(keys)
        invitation_files.write_invited(self._out, manifest.parse_sites(sites))
        for change in changes:
            gateway.info(change)


def collect_keys(sites: Sequence[dict[str, Any]]) -> tuple[SiteKeys, list[str]]:
    """The keys of the valid FederatedSites, and the problems of the others. An invalid site gets no
    keys, because the edit that broke it may have been meant to revoke one."""
    by_name = defaultdict(list)
    for document in sites:
        by_name[str(manifest.name_of(document))].append(document)
    keys: dict[str, list[str]] = {}
    problems = []
    for name, documents in by_name.items():
        try:
            keys |= validation.read_site_keys(documents)
        except UsageError as error:
            problems += [f"{name} cannot connect: {line}" for line in str(error).splitlines()]
    return keys, problems


def describe_changes(old: SiteKeys, new: SiteKeys) -> Iterator[str]:
    for site in sorted(old.keys() | new.keys()):
        before, after = set(old.get(site, ())), set(new.get(site, ()))
        for verb, digests in (("added", after - before), ("revoked", before - after)):
            yield from (f"{site}: {verb} the key {digest[:19]}..." for digest in sorted(digests))
