"""Chooses the class, the access mode and the size of the claims that `fedtrain apply` creates."""

import json
import math
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from fedoperator.api.field_types import parse_quantity
from fedoperator.client.kube import Document
from fedoperator.client.volumes import saved_settings
from fedoperator.client.volumes.upload import Folder
from fedoperator.resources import claims

UNFINISHED = {claims.UPLOAD_ANNOTATION: "true"}

_BYTES_PER_INODE = 2**14
"""With its defaults, ext4 has room for one file in this many bytes."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Storage:
    """The flags for new claims. By default, they are like `exchange`, the exchange volume's claim,
    so that they can go wherever the training's pods can."""

    exchange: Document
    storage_class: str | None
    access_mode: str | None
    sizes: Mapping[str, str]

    def build_input(self, name: str, folder: Folder) -> Document:
        """A claim with room for the folder twice, as --overwrite needs."""
        needed = 2.2 * (folder.size + _BYTES_PER_INODE * len(folder.entries))
        return self._build(name, f"{math.ceil(needed / 2**30)}Gi", UNFINISHED)

    def build_scratch(self, name: str, reader: Document, base: Document | None = None) -> Document:
        """A claim as large as the exchange volume, since both hold a few copies of the model, and
        any fetched base model. It also has room for the claim `base`, if the hub serves one."""
        size = self.exchange["spec"]["resources"]["requests"]["storage"]
        if base is not None:
            size = f"{math.ceil((parse_quantity(size) + claims.get_size(base)) / 2**30)}Gi"
        return self._build(name, size, {saved_settings.ANNOTATION: json.dumps(reader)})

    def check_existing(self, claim: Document, *, has_new_claims: bool) -> Iterator[str]:
        """How a claim falls short of the flags. If it has a volume, the class and the mode may be
        meant only for new claims. If an earlier `apply` left it without, the defaults count too."""
        meta, has, is_bound = claim["metadata"], claim["spec"], claims.is_bound(claim)
        size, mode = has["resources"]["requests"]["storage"], " and ".join(has["accessModes"])
        wanted_class, wanted_mode = self.storage_class, self.access_mode
        if is_bound and has_new_claims:
            wanted_class = wanted_mode = None
        elif not is_bound and {*UNFINISHED, saved_settings.ANNOTATION} & {
            *meta.get("annotations", ())
        }:
            new = self._build(meta["name"], size, {})["spec"]
            wanted_class, wanted_mode = new.get("storageClassName"), new["accessModes"][0]
        target, differences = f"pvc {meta['name']} -n {meta['namespace']}", []
        remedy = "omit the flag, or name another claim in the manifest"
        if parse_quantity(size) < parse_quantity(wanted := self.sizes.get(meta["name"], size)):
            differences.append(f"size {size} instead of {wanted}")
            remedy = f"enlarge it with `kubectl edit {target}` if its class can, {remedy}"
        if wanted_class not in (None, named := has.get("storageClassName") or "none"):
            differences.append(f"class {named} instead of {wanted_class}")
        if wanted_mode not in (None, *has["accessModes"]):
            differences.append(f"{mode} instead of {wanted_mode}")
        if differences:
            remedy = remedy if is_bound else f"it has no volume, so run `kubectl delete {target}`"
            yield f"the claim {meta['name']} exists with {', '.join(differences)}; {remedy}"

    def _build(self, name: str, size: str, annotations: Mapping[str, str]) -> Document:
        usual = self.exchange["spec"].get("storageClassName")
        # A volume that an administrator has made by hand says nothing about the default class.
        is_alike = self.storage_class in (None, usual) and usual != ""
        is_shared = is_alike and not claims.is_single_node(self.exchange)
        mode = self.access_mode or ("ReadWriteMany" if is_shared else "ReadWriteOnce")
        requests = {"storage": self.sizes.get(name, size)}
        spec: Document = {"accessModes": [mode], "resources": {"requests": requests}}
        if storage_class := self.storage_class or usual:
            spec["storageClassName"] = storage_class
        return {"metadata": {"name": name, "annotations": dict(annotations)}, "spec": spec}


def describe(claim: Document) -> str:
    spec = claim["spec"]
    size, named = spec["resources"]["requests"]["storage"], spec.get("storageClassName")
    return f"{size}, {spec['accessModes'][0]}, {f'class {named}' if named else 'default class'}"
