"""The package fedoperator.cli.commands.privacy."""
