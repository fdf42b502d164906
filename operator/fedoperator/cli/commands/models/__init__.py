"""The package fedoperator.cli.commands.models."""
