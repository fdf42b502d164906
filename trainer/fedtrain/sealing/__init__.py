"""Sealed updates: random masks hide each update, and only the sum of a round can be opened.

    `fixedpoint`   converts updates to integers, whose sum is exact in any order.
    `keystreams`   makes the masks from their seeds.
    `masks`        hides a participant's update behind masks.
    `gathered`     lists the updates that were added up in a sealed sum.
    `openings`     computes a key holder's part of the sum of all masks.

Each participant adds one mask per key holder to its update, and encrypts the masks' seeds so that
no holder knows all of them, but any two do (see `masks.masks_known_to`). The aggregator adds the masked
updates and subtracts the sums of masks that the holders publish. It needs only `fixedpoint` and
`gathered`, and no package for cryptography.
"""
