"""Measures the recipes' peak memory per GPU in a simulation, beside `fedtrain plan`."""
