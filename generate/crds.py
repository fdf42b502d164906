"""Writes the CRDs and the admission policy, as plain files and as templates of the chart.

The chart has the CRDs as templates, because Helm never upgrades files in crds/. By default, Helm
keeps the CRDs at uninstall: deleting a CRD deletes all objects of its kind.
"""

from typing import Any

import yaml

from fedoperator.api import allowlist, consent
from fedoperator.api.codegen import admission_policy, crd
from generate import HEADER

Definition = dict[str, Any]

_HEADER = f"# {HEADER}\n"


def files() -> dict[str, str]:
    definitions = (
        *(crd.training_crd(), crd.round_crd(), crd.site_crd()),
        *(crd.consent_crd(), crd.allowlist_crd()),
    )
    plain = {
        f"manifests/crds/{one['spec']['names']['plural']}.yaml": _HEADER + _dump(one)
        for one in definitions
    }
    policies = _HEADER + "".join(
        f"---\n{_dump(document)}" for document in admission_policy.build_manifests()
    )
    # The policy belongs to the CRD, which other releases may use, so Helm keeps both or neither.
    text = "".join(map(_keep, admission_policy.build_manifests()))
    condition = "and .Values.crds.enabled (not .Values.site.name)"
    guarded = f"{_HEADER}{{{{- if {condition} }}}}\n{text}{{{{- end }}}}\n"
    return {
        **plain,
        "manifests/policy.yaml": policies,
        "charts/fedtrain/templates/crds.yaml": _chart(definitions),
        "charts/fedtrain/templates/policy.yaml": guarded,
    }


class _Dumper(yaml.SafeDumper):
    """Writes no YAML anchors, because they hide parts of a schema."""

    def ignore_aliases(self, data: Any) -> bool:
        return True


def _dump(document: Definition) -> str:
    return yaml.dump(document, Dumper=_Dumper, sort_keys=False, width=96, allow_unicode=True)


def _keep(document: Definition) -> str:
    """A template of the document, which survives an uninstall if the value `crds.keep` is true."""
    keep = (
        "  {{- if .Values.crds.keep }}\n"
        "  annotations:\n"
        "    helm.sh/resource-policy: keep\n"
        # Argo CD turns Helm's annotation into Delete=false, but would still prune the object.
        "    argocd.argoproj.io/sync-options: Delete=false,Prune=false\n"
        "  {{- end }}\n"
    )
    text = _dump(document).replace("{{", '{{ "{{" }}')
    head, name, rest = text.partition(f"  name: {document['metadata']['name']}\n")
    return f"---\n{head}{name}{keep}{rest}"


def _chart(definitions: tuple[Definition, ...]) -> str:
    """The CRDs as one template of the chart: FederatedConsent and FederatedAllowlist for a site,
    and the others for a coordinator."""
    documents: dict[bool, str] = {True: "", False: ""}
    for definition in definitions:
        is_of_site = definition["spec"]["names"]["kind"] in (consent.KIND, allowlist.KIND)
        documents[is_of_site] += _keep(definition)
    return (
        f"{_HEADER}{{{{- if .Values.crds.enabled }}}}\n{{{{- if .Values.site.name }}}}\n"
        f"{documents[True]}{{{{- else }}}}\n{documents[False]}{{{{- end }}}}\n{{{{- end }}}}\n"
    )
