"""Measures the accuracy of a classifier with the settings that `fedtrain init` chooses."""
