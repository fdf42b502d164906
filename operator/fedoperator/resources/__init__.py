"""Builds a training's Kubernetes objects (Jobs, Services, NetworkPolicies) and reads their status.

It also defines what the coordinator and a site exchange about a task. The package is pure, and
imports only `api` and `rounds`.
"""
