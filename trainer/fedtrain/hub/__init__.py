"""The hub, which sends tasks to pods that keep running between rounds (`spec.pods: Resident`).

`server` describes the protocol, and `client` the authentication. The package needs no third-party
libraries, because the operator imports its client too.
"""
