"""The environment variables that fedtrain sets in the processes of a training."""

TASK_ENV = "FEDTRAIN_TASK"
"""The task that an aggregator's or participant's process must do, as one JSON document."""

ROOT_ENV = "FEDTRAIN_ROOT"
"""The training's folder on the exchange volume; all paths in a task are relative to this folder."""

SCRATCH_ENV = "FEDTRAIN_SCRATCH"
"""The participant's scratch folder; the folder outlives the pods if it is on a volume claim."""

SCRATCH_EPHEMERAL_ENV = "FEDTRAIN_SCRATCH_EPHEMERAL"
"""Set if the scratch folder ends with the pod, because the participant has no scratch claim."""

LEDGER_ENV = "FEDTRAIN_LEDGER"
"""At a site, the participant's folder in a copy of the privacy ledger, from which the agent takes
over the task's charges. Default: FEDTRAIN_SCRATCH."""

BASE_ENV = "FEDTRAIN_BASE"
"""Path of the read-only folder with the frozen base model; set if `spec.model.base` is set."""

BASE_NAME_ENV = "FEDTRAIN_BASE_NAME"
"""Name of the base model on the Hugging Face Hub; set if `spec.model.base.hub` is set."""

BASE_HUB_ENV = "FEDTRAIN_BASE_HUB"
"""Replaces `FEDTRAIN_BASE_NAME` if the base model has files beyond `EARLY_BASE_FILES`. The launcher
restores that variable."""

BASE_LIST_ENV = "FEDTRAIN_BASE_LIST"
"""`current` if the fetch may include files beyond `EARLY_BASE_FILES`, which agents refuse."""

BASE_REVISION_ENV = "FEDTRAIN_BASE_REVISION"
"""Commit of the base model on the Hugging Face Hub; set if `spec.model.base.hub` is set."""

OUTPUT_ENV = "FEDTRAIN_OUTPUT"
"""Folder of the claim in `spec.output`; only the Job that writes the final model has it."""

DATA_CLAIM_ENV = "FEDTRAIN_DATA"
"""Folder of the participant's data claim, which `fedtrain.data_dir()` returns. Unset without a
claim, and empty if `fedtrain run` has no `--claim` for it."""

DATA_ENV = "DATA"
"""Folder with the participant's data: that of its data claim, unless `env` or the image sets the
variable. At a site without Kubernetes, `fedtrain consent --data` sets it."""

CONFIRM_UNIT_ENV = "CONFIRM_PRIVACY_UNIT"
"""The uid of a training that the owner of the data lets continue after `PrivacyUnitUnconfirmed`.
At a site, `fedtrain consent` sets it, and the coordinator cannot."""

SCRIPT_CHECKS_ENV = "SCRIPT_CHECKS"
"""Set it to 0 in `trainer.env` to turn off the warnings about a script's habits."""

IDENTITY_ENV = "FEDTRAIN_IDENTITY"
"""Folder with the participant's secret key and its roster; see `fedtrain.identity`."""

DIGESTS_ENV = "FEDTRAIN_DIGESTS"
"""Digest algorithm of a new training, "blake3". If unset, the initial model gets a sha256."""

SHARD_ENV = "JOB_COMPLETION_INDEX"
"""Index of this process in a sharded aggregation, which Kubernetes sets in Indexed Jobs."""

MESSAGE_ENV = "FEDTRAIN_TERMINATION_LOG"
"""Path of the file for the termination message; by default the path that Kubernetes uses."""

OUTCOME_ENV = "FEDTRAIN_OUTCOME"
"""Prefix of the files in which ranks tell `fedtrain.launch` why they failed."""

HUB_ENV = "FEDTRAIN_HUB"
"""Address (host:port) of the hub, which gives tasks to pods; set if `spec.pods` is Resident."""

HUB_TOKEN_ENV = "FEDTRAIN_HUB_TOKEN"  # noqa: S105 - the string is a variable's name, not a token
"""Token that the operator and the hub share; only the hub's pod has this variable."""

FILES_ENV = "FEDTRAIN_FILES"
"""Address (host:port) at which the hub serves the exchange volume, if that is not mounted."""

FILES_KEY_ENV = "FEDTRAIN_FILES_KEY"
"""The participant's key for that address, in hexadecimal digits. For the hub, the folder with all
keys, each in a file that is named after its participant."""

BASE_CLAIM_ENV = "FEDTRAIN_BASE_CLAIM"
"""Folder where the hub mounts the claim with `FEDTRAIN_BASE`, if it serves that."""

COPIES_ENV = "FEDTRAIN_COPIES"
"""Folder in which a pod keeps what it copies from the hub, and so its `FEDTRAIN_ROOT`."""

SPEC_HASH_ENV = "FEDTRAIN_SPEC_HASH"
"""Digest of the fields from which the pod was made, if its copy outlasts it. A pod sends an earlier
pod's finished update only if both have the same."""

COPY_BASE_ENV = "FEDTRAIN_COPY_BASE"
"""Set if the pod copies the base model too."""

SITE_HUB_ENV = "FEDTRAIN_SITE_HUB"
"""Set if the hub is a site's agent. Nothing replaces such a hub, so the script ends without it."""

CARRIER_ENV = "FEDTRAIN_CARRIER"
"""UID of the Job that a resident pod belongs to; a later Job may have the same name."""

HANG_ENV = "FEDTRAIN_HANG_TIMEOUT"
"""Seconds without a training step before `fedtrain.launch` treats a rank as hung; none if unset."""

PROGRESS_ENV = "FEDTRAIN_PROGRESS"
"""Where `fedtrain.launch` publishes the task's progress: on a port, or in a folder; nowhere if
unset."""

GPUS_ENV = "FEDTRAIN_GPUS"
"""Number of GPUs that this pod, or this node of `fedtrain run`, was given; unset without any."""

CLAIMS_DEVICES_ENV = "FEDTRAIN_CLAIMS_DEVICES"
"""Set if the pod has resource claims, whose devices may be GPUs."""

GPU_SHARE_ENV = "FEDTRAIN_GPU_SHARE"
"""The fraction of its GPU's memory that a recipe may take, if `fedtrain run` has divided it."""

THREADS_ENV = "FEDTRAIN_THREADS"
"""Number of threads for each rank of a recipe on CPUs; 1 if unset. It has no effect with
OMP_NUM_THREADS or with a privacy budget."""

FLUSH_ENV = "FEDTRAIN_FLUSH"
"""Whether participants flush an update to disk before they report it. `fedtrain run` sets it to 0,
because one machine runs the whole training; otherwise it is unset."""

MARKER_ENV = "FEDTRAIN_LOCAL"
"""Without Kubernetes, the mark by which `fedtrain run` or an agent finds a task's processes."""

FORK_SERVERS_ENV = "FEDTRAIN_FORK_SERVERS"
"""How `fedtrain.launch` can ask `fedtrain run` to fork its command, as a `ForkOffer` in JSON. The
command does not get this variable."""

FORK_DESCRIPTORS = 5
"""The most that a request for a fork has: its connection, three streams and a launcher's socket."""

FORK_MESSAGE_BYTES = 2**20
"""The most that a message about a fork may have; Linux itself allows only a fifth by default."""

GRACE_ENV = "FEDTRAIN_GRACE"
"""Seconds between SIGTERM and SIGKILL, the pod's termination grace period; 30 if unset. Without
Kubernetes, a task has this long if its agent or `fedtrain run` stops, and may have less otherwise.
"""

TRIAL_ENV = "FEDTRAIN_TRIAL"
"""Set if the task is a trial of `fedtrain site check`, whose output never leaves the site."""

LOCAL_ONLY_ENV = "FEDTRAIN_LOCAL_ONLY"
"""Set by `fedtrain.launch` if it has removed the privacy budget from the task of the baseline Alone
or of a fine-tuning, and keeps all of its output at the participant."""

FETCH_KEYS = (
    *("HF_TOKEN", "HF_ENDPOINT", "HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY"),
    *("HF_HUB_DOWNLOAD_TIMEOUT", "HF_HUB_ETAG_TIMEOUT"),
)
"""The keys of the Secret `spec.model.base.secretName` that the fetch Job gets as variables."""

FETCH_CA_ENV = "FEDTRAIN_FETCH_CA"
"""File with further CAs that the fetch Job trusts. It exists if the Secret has `FETCH_CA_FILE`."""

RESERVED_ENV_PREFIXES = ("FEDTRAIN_", "PET_")
RESERVED_ENV = frozenset({"HOME", "MASTER_ADDR", "MASTER_PORT", "RANK", "WORLD_SIZE", "LOCAL_RANK"})
"""Environment variables that a user's `env` may not set, in addition to `RESERVED_ENV_PREFIXES`."""

OUTPUT_RECEIPT_FILE = ".fedtrain-output.json"
"""In the folder of spec.output: says which training and model it is from."""
