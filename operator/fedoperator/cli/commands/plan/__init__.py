"""The package fedoperator.cli.commands.plan."""
