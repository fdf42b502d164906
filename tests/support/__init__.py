"""Simulators, builders and fixtures that the tests share, in one subpackage for each subject."""
