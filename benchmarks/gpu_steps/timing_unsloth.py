"""Runs `timing` after Unsloth, which must patch Transformers before anything else imports it."""

import importlib
import os
import runpy

if __name__ == "__main__":
    os.environ["UNSLOTH_DISABLE_STATISTICS"] = "1"  # or it would report the run to the Hub
    importlib.import_module("unsloth")
    runpy.run_module("benchmarks.gpu_steps.timing", run_name="__main__")
