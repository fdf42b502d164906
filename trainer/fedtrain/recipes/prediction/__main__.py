"""python -m fedtrain.recipes.prediction MODEL new.csv > predicted.csv"""

import os
import signal
import sys

from fedtrain.common import installation
from fedtrain.common.short_process import UNUSED, exit_quickly, import_quickly

if __name__ == "__main__":
    try:
        with installation.guard("predict"), exit_quickly():
            with import_quickly(UNUSED):  # The model may need torchvision.
                from fedtrain.recipes.prediction.program import main
            if code := main():
                sys.exit(code)
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)
    except BrokenPipeError:  # The program that reads the output, such as `head`, has ended.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        sys.exit(128 + signal.SIGPIPE)
