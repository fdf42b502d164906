"""The package fedoperator.cli.commands.track."""
