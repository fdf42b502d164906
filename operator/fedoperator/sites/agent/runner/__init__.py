"""The package fedoperator.sites.agent.runner."""
