"""Imitates the cluster of a hospital or bank on the real development cluster."""
