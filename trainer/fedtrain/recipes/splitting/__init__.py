"""Splits one file into the folders of several participants, for `fedtrain init`, without torch.

`readers` reads records as the recipes do, `discovery` finds the recipe and its labels, `sides` and
`dealing` decide where a record goes, and `folders` writes it there. `preview` then shows what the
model gets of it. `layouts` reads the files that need flags, and `suggestion` finds such flags. Only
the file's owner runs this, so messages may quote the data.
"""
