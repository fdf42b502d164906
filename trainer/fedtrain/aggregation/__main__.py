"""`python -m fedtrain.aggregation`: does the task in FEDTRAIN_TASK and exits with a code of
`fedtrain.contract.Exit`.
"""

import os
import sys

if __name__ == "__main__":
    # Make numpy use a single thread, since the aggregator has its own threads. numpy reads
    # OMP_NUM_THREADS and similar variables when it is imported. A single thread computes each inner
    # product of two updates, so the number of threads does not change the result. The aggregator
    # also forks child processes to check receipts; forking is safe only in a process with a single
    # thread.
    for variable in ("OPENBLAS_NUM_THREADS", "OMP_NUM_THREADS", "MKL_NUM_THREADS"):
        os.environ[variable] = "1"
    from fedtrain.aggregation.entrypoint import main

    sys.exit(main())
