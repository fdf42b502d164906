"""The package fedoperator.cli.commands.consent."""
