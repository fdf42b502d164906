"""Checks offers against the consents, as files or as FederatedConsents, and asks for new ones."""
