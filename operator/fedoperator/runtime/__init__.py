"""Runs workloads as local processes and keeps their state in a run directory.

This is the part of Kubernetes (Jobs, kubelets, volumes) that `fedtrain run` and the site agent have
to provide themselves. It imports neither `local` nor `sites`.
"""
