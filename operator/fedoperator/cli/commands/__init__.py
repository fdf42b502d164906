"""One module or package per subcommand, each with an `add_parser` that `cli.main` calls."""
