"""Streams the updates through several threads to measure and sum them in bounded memory."""
