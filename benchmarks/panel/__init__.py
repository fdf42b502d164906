"""Runs what `fedtrain init` writes on a panel of public tables."""
