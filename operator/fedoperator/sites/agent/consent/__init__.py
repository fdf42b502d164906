"""Stores the data owner's consents, as files or as FederatedConsents, and asks for new ones."""
