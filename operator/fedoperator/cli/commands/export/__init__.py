"""The package fedoperator.cli.commands.export."""
