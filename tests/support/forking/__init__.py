"""Forks fedtrain's programs from processes that have imported them already.

Most of a short process's time goes into its imports: a second for `fedtrain run`, and ten for a
recipe. With `pytest --fork`, `sys.executable` is therefore `client`, which has a `server` fork the
program, and then stands in for it. `programs` says which programs those are, and `plugin` sets it
all up. tests/README.md lists the differences from a real interpreter.
"""
