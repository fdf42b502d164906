"""Runs a site's tasks, as local processes or as Kubernetes Jobs."""
