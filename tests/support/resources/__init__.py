"""Renders Kubernetes objects, and checks them against Kubernetes' own rules."""
