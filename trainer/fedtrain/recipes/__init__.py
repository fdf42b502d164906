"""Training scripts that come with fedtrain, which `spec.recipe` runs.

A recipe is a row of `fedtrain.contract.RECIPES` and a folder here with a subclass of
`training.recipe.Recipe`. For any recipe, `data` reads the files and `training` runs the rounds.
"""
