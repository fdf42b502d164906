"""The package fedoperator.runtime."""
