"""Runs a participant's task: loads the global model, lets the script train, publishes the update.

Start reading at `loop`, which defines `rounds`; `session` then runs each task on all ranks. This
package may import everything except `hf`, `recipes` and the command-line tools.
"""
