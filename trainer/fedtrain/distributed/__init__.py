"""Lets the ranks of one participant exchange messages, fail together and write files together.

It builds on `files`, and loads torch only under torchrun.
"""
