"""The package fedoperator.sites.agent.transport."""
