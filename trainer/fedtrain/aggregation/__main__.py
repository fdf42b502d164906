"""`python -m fedtrain.aggregation` runs the task in FEDTRAIN_TASK."""

import os
import sys
from collections.abc import Callable


def import_main() -> Callable[[], int]:
    # Keep numpy single-threaded, which must be set before it is imported. The aggregator has its
    # own threads, BLAS threads would change the bits of inner products, and forking is only safe
    # with a single thread.
    for variable in ("OPENBLAS_NUM_THREADS", "OMP_NUM_THREADS", "MKL_NUM_THREADS"):
        os.environ[variable] = "1"
    os.environ["VECLIB_MAXIMUM_THREADS"] = "1"  # Apple's Accelerate
    from fedtrain.aggregation.entrypoint import main

    return main


if __name__ == "__main__":
    main = import_main()
    sys.exit(main())
