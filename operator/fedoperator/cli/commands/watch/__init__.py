"""The package fedoperator.cli.commands.watch."""
