"""Recognizes agents that speak another version of the gateway's API.

Additions keep the API at /v1, because both ends ignore what they do not know. An agent that asks
for another version can therefore never get work, whatever its own version number says.
"""

from fedtrain import contract

OTHER_PATHS = ("/v1/work", "/v{api:[2-9]}/{rest:.*}")
"""Where agents from before the first release ask for work, and where those of a later API would."""


def describe_mismatch(site: str, agent: str, api: str | None) -> str:
    """A message for both the site and the coordinator. `api` is None for a pre-release agent."""
    gateway = f"this gateway (fedtrain {contract.VERSION})"
    if api is None:
        remedy = "upgrade fedtrain at the site"
        return f"{site}'s agent (a pre-release of {agent}) is too old for {gateway}; {remedy}"
    remedy = "upgrade fedtrain at the coordinator"
    return f"{site}'s agent (fedtrain {agent}) is too new for {gateway}; {remedy}"
