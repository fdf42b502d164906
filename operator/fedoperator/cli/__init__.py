"""The `fedtrain` command line.

`main` builds the parser from the modules in `commands`, and `parsing` holds the flags they share.
Commands import heavy packages such as kubernetes only when they run, which keeps --help fast. They
reach clusters through `fedoperator.client` and run the trainer's tools as subprocesses.
"""
