"""The package fedoperator.cli.commands."""
