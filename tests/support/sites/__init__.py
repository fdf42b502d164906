"""Agents, gateways on a cluster, and the offers and consents that pass between them."""
