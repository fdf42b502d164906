"""Splits one file into the folders of several participants, for `fedtrain init`, without torch.

`readers` reads records as the recipes do, `discovery` finds the recipe and its labels, `dealing`
decides where a record goes, and `folders` writes it there. `preview` then shows what a language
model gets of it. Only the file's owner runs this, so messages may quote the data.
"""
