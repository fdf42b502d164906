"""Kills a program just before any one of its changes of a file."""

_PROGRAM = """
import os, signal
from fedtrain.files import publication
from {module} import main

os.setsid()  # its children die with it
changes = iter(range(1, 10**9))

def counted(change):
    def call(*arguments, **options):
        if next(changes) == {at}:
            os.killpg(0, signal.SIGKILL)
        return change(*arguments, **options)
    return call

os.pwrite, os.rename, os.replace = map(counted, (os.pwrite, os.rename, os.replace))
publication.sync = counted(publication.sync)
publication.rename_without_replacing = counted(publication.rename_without_replacing)
raise SystemExit(main())
"""


def killing(module: str, at: int) -> str:
    """A program that runs `module.main`, and dies before write, flush or rename number `at`."""
    return _PROGRAM.format(module=module, at=at)
