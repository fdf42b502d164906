"""The package fedoperator.client."""
