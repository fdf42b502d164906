"""Gateways, agents, and the proxies between them."""
