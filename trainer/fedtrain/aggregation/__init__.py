"""The aggregator: checks the updates that participants published and makes the next global model.

    python -m fedtrain.aggregation        # do the task in the variable FEDTRAIN_TASK

    `process`     runs the aggregator's task, writes a termination message, returns an exit code.
    `prepare`     creates the folders of a training on the exchange volume.
    `fetching`    fetches the base model from the Hugging Face Hub, with huggingface_hub.
    `importing`   publishes a checkpoint as the first global model.
    `foreign`     explains to the user why a file cannot be imported as a checkpoint.
    `engine`      runs one aggregation, from the check of the updates to the new global model.
    `inspection`  checks each update's receipt, and the header of its safetensors file.
    `children`    runs the checks of `inspection` in child processes.
    `acceptance`  decides which updates are accepted, and with what weight.
    `round`       sums a round's updates; if some are invalid, it sums the others again.
    `passes`      starts the threads that read all updates.
    `units`       divides tensors into ranges, each of which one thread reads.
    `updates`     reads and hashes the update files, one range of a tensor at a time.
    `soundness`   checks that an update's values are finite and not too large.
    `measuring`   measures the norms and inner products of the updates.
    `weighting`   computes the coefficients with which the updates are summed.
    `fold`        sums the updates and writes the next global model.
    `sums`        computes weighted sums of updates, in one of three precisions.
    `kernel`      sums updates with a compiled C library, if there is one.
    `compiling`   compiles the C library for `kernel` from kernel.c.
    `pairing`     reads both factors of each LoRA adapter together.
    `lowrank`     sums the products B·A of the participants' LoRA adapters.
    `copying`     copies frozen tensors from the current global model to the next.
    `server`      reads the tensors, such as momentum, that a strategy keeps between rounds.
    `parts`       writes the files of the next global model.
    `record`      collects the hashes, norms and faults that threads find in the updates.
    `report`      defines the report of one process about the updates that it has read.
    `peers`       defines how the processes of one aggregation exchange reports.
    `shards`      divides an aggregation between several processes.
    `together`    publishes one model from the files that several processes have written.
    `verdicts`    tells the operator, in a termination message, which updates were refused.
    `prune`       deletes updates and global models that no round needs any more.
    `removal`     deletes folders in which a participant may have put any files.

The aggregator uses numpy, blake3 and the standard library only. The aggregator never passes a
participant's data to torch or pickle.
"""
