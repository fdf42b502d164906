"""The contract between the operator and the processes that it starts.

A process gets a *task* and the path of its training's folder in two environment variables. It
answers with its exit code, the files that it publishes, and a termination message. Because that
message can get lost, the process also writes its results to the exchange volume.

This is the part of the SDK that the operator depends on, so it imports only the standard library.
Use every name as `contract.X`, whichever module defines it.
"""
# ruff: noqa: F403

from fedtrain.contract.adapter_width import *
from fedtrain.contract.answer_files import *
from fedtrain.contract.codecs import *
from fedtrain.contract.counts import *
from fedtrain.contract.data_files import *
from fedtrain.contract.digests import *
from fedtrain.contract.env import *
from fedtrain.contract.epsilon_format import *
from fedtrain.contract.history import *
from fedtrain.contract.hub import *
from fedtrain.contract.label_counts import *
from fedtrain.contract.label_scores import *
from fedtrain.contract.lengths import *
from fedtrain.contract.local_only import *
from fedtrain.contract.log_marks import *
from fedtrain.contract.memorization import *
from fedtrain.contract.other_metrics import *
from fedtrain.contract.pacing import *
from fedtrain.contract.patches import *
from fedtrain.contract.paths import *
from fedtrain.contract.progress import *
from fedtrain.contract.recipe_options import *
from fedtrain.contract.recipes import *
from fedtrain.contract.record_counts import *
from fedtrain.contract.result_warnings import *
from fedtrain.contract.results import *
from fedtrain.contract.roles import *
from fedtrain.contract.sealing_trust import *
from fedtrain.contract.strategies import *
from fedtrain.contract.tasks import *
from fedtrain.contract.text_counts import *
from fedtrain.contract.text_encodings import *
from fedtrain.contract.text_templates import *
from fedtrain.contract.training_facts import *
from fedtrain.contract.uploads import *

VERSION = "0.13.0"
"""Version of fedtrain; the operator and the trainer library are released together."""
