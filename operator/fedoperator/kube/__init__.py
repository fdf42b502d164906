"""Talks to the Kubernetes API server on behalf of the controller, the gateway and the site agent.

The command line's blocking client, `client.kube`, shares `rest`, which imports no HTTP library.
"""
