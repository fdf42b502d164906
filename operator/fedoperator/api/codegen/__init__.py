"""Builds the CRDs and the admission policy from the pydantic models."""
