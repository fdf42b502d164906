"""The pinned packages that are installed only on other operating systems."""

OTHER_SYSTEMS = {"tzdata", "colorama", "httpx2-jsfetch"}
"""Packages for other systems, which are not in constraints.txt because it was written on Linux."""
