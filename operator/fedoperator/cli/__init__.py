"""The `fedtrain` command line.

`main` imports the one module of `commands` that it needs, and `parsing` holds their shared flags.
Commands import heavy packages such as kubernetes only when they run, which keeps --help fast. They
reach clusters through `fedoperator.client` and run the trainer's tools as subprocesses.
"""
