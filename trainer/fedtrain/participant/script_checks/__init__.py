"""Warns of a script's habits that are harmless in one long training, and harmful in rounds.

`observer` notes what rank 0 does with torch, `habits` compares that with the earlier tasks in
`history`, and `agreement` compares the ranks. A session calls them through `checks`. Nothing here
changes what the script computes.
"""
