"""Locates the chart, and finds objects among the documents that Helm renders from it."""

import functools
import pathlib
from typing import Any

import yaml

ROOT = pathlib.Path(__file__).parents[3]
CHART = ROOT / "charts" / "fedtrain"

Document = dict[str, Any]

KEEP = {
    "helm.sh/resource-policy": "keep",
    "argocd.argoproj.io/sync-options": "Delete=false,Prune=false",
}
"""The annotations of an object that neither Helm nor Argo CD may delete."""


class HelmError(Exception):
    """Raised if helm fails, with helm's error message as the exception's text."""


def loaded(text: str) -> list[Document]:
    """The YAML documents in the output of `helm template`, which no test may change."""
    return [document for part in text.split("\n---\n") if (document := _document(part))]


@functools.cache
def _document(text: str) -> Document | None:
    """One document. Most renderings contain the same long CRDs, so the function parses equal texts
    only once.
    """
    found: Document | None = yaml.load(text, yaml.CSafeLoader)
    return found


def only(documents: list[Document], kind: str, name: str = "fedtrain") -> Document:
    """The only document of the kind `kind` with the name `name`."""
    (found,) = (d for d in documents if d["kind"] == kind and d["metadata"]["name"] == name)
    return found


def find_pods(documents: list[Document]) -> dict[str, Document]:
    """All pods and pod templates, by their component."""
    pods = [d["spec"]["template"] for d in documents if "template" in d.get("spec", {})]
    pods += [d for d in documents if d["kind"] == "Pod"]
    return {pod["metadata"]["labels"]["app.kubernetes.io/component"]: pod for pod in pods}
