"""The package fedoperator.api.validation."""
