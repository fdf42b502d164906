"""Lets participants train at their own sites, outside the coordinator's cluster.

Each site runs an `agent`, which connects to the coordinator's `gateway`; the two never import each
other. The agent keeps the site's `records`, through which the data owner controls it.
"""
