"""Gives the three participants of a local run their keys and a roster."""

from fedtrain.identity.keys import SecretKey
from fedtrain.identity.roster import Roster

NAMES = ("north", "south", "west")


def seal(folder, spec):
    """Add identities to the spec, and return the flags that provide them."""
    keys = {name: SecretKey.generate(name) for name in NAMES}
    roster = Roster.from_keys([key.public for key in keys.values()], NAMES[:2])
    for name, key in keys.items():
        (folder / name).mkdir()
        (folder / name / "key").write_text(key.line + "\n")
        (folder / name / "roster.json").write_text(roster.to_json())
    spec["privacy"] = {"roster": roster.fingerprint, "keyHolders": list(NAMES[:2])}
    for one in spec["participants"]:
        one["identity"] = {"secretName": one["name"]}
    return [f"--secret={name}={name}" for name in NAMES]
