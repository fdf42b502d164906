"""Simulates the rest of a cluster around the controller, on a real API server."""
