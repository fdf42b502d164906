"""The package fedoperator.cli.commands.site."""
