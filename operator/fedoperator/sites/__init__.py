"""Lets participants train at their own sites, outside the coordinator's cluster.

Each site runs an `agent`, which connects to the coordinator's `gateway`; the two never import each
other. The modules beside them hold what both sides or the command line share.
"""
