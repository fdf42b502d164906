"""Trackers' servers and files, and rounds to send to them."""
