"""Names that release tests expect on a real cluster, and quick tests compare with the chart."""

import re

SILENT_PANELS = {
    *("Epsilon", "Privacy budget", "GPU memory", "Repeated records"),
    *("CPU", "Pod memory", "GPU utilization", "GPU memory in use"),
}
"""The panels of a training that are empty without a privacy budget, the check of memorization,
GPUs and other exporters."""

COORDINATOR_COMMANDS = [
    "kubectl get endpointslices",
    "helm test fedtrain",
    "kubectl get fedt",
    "kubectl logs -n",
]
"""How the commands in the notes begin, for a release with a gateway and network policies."""
SITE_COMMANDS = ["fedtrain site add", "kubectl get fedc", "fedtrain consent NAME"]
"""The same for a site whose key the chart has made."""
OWN_KEY_COMMAND = "kubectl logs -n"
"""It replaces the first of those if the site has its own key."""


def find_commands(notes: str) -> list[str]:
    """The commands that the chart's notes print."""
    found = re.findall(r"^  ((?:kubectl|helm|fedtrain) .*)$|`(kubectl [^`]*)`", notes, re.M)
    return [on_its_own or in_a_sentence for on_its_own, in_a_sentence in found]


def list_beginnings(commands: list[str]) -> list[str]:
    return [" ".join(command.split()[:3]) for command in commands]
