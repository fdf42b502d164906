"""The command that compiles the kernel, `fedtrain.kernel`, with $CC or cc.

python -m fedtrain.aggregation.kernel
"""

import subprocess
import sys

from fedtrain.kernel.compiler import LIBRARY
from fedtrain.kernel.library import build


def main() -> None:
    try:
        build()
    except (OSError, ValueError, subprocess.CalledProcessError) as error:
        sys.exit(f"cannot build the kernel, so numpy will be used: {error}")
    print(f"wrote {LIBRARY}")


if __name__ == "__main__":
    main()
