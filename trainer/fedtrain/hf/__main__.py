"""Starts `fedtrain.hf.merge` for `fedtrain export --merge`."""

import sys

from fedtrain.common import installation
from fedtrain.common.short_process import exit_quickly, import_quickly

if __name__ == "__main__":
    with installation.guard("--merge"), exit_quickly():
        with import_quickly(hide=()):  # a script's model may need any library
            from fedtrain.hf.merge import main
        if code := main():
            sys.exit(code)
