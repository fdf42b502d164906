"""Trainings on disk for the aggregator, hostile updates, and a fuzzer."""
