"""Tells the data owner how a training has ended, and stores its final model."""
