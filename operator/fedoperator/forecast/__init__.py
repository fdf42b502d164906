"""Forecasts the pods, resources and bytes that a training will need, for `fedtrain plan`.

It runs the operator's own `decide` against a simulated cluster, and computes file sizes from the
model's tensors. Like `rounds`, it has no side effects.
"""
