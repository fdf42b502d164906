"""Measures rounds over a limited line, for fedtrain, Flower and FLARE.

`network`   Puts the coordinator and each site into a network namespace, and joins them by `line.c`.
`trial`     Holds what all systems have in common: folder, environment, processes, time limit.
`ours`      Runs fedtrain; `flower` and `flare` run the other two.
`scripts/`  The sites' and servers' scripts, which share `work.py`.
`figures`   Computes times and bytes from the scripts' stamps and the lines' counters.
`tables`    Formats the figures.
"""
