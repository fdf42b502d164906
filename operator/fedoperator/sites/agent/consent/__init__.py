"""The package fedoperator.sites.agent.consent."""
