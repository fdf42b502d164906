"""Runs the commands of a training with sealed updates."""

import subprocess
import sys

ABOUT = {"apiVersion": "fedtrain.dev/v1alpha1"}


def command(*words):
    return [sys.executable, "-m", "fedoperator.cli", *words]


def ended(folder, *words):
    """Run a `fedtrain` command as a user does. Returns the command's exit code and output."""
    done = subprocess.run(command(*words), cwd=folder, capture_output=True, text=True, timeout=240)
    return done.returncode, done.stdout + done.stderr
