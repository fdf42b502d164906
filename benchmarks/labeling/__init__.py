"""Compares the recipes for classifying and tagging with Transformers' Trainer on pooled data."""
