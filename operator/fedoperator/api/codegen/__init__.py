"""The package fedoperator.api.codegen."""
