"""The package fedoperator.common."""
