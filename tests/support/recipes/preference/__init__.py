"""A recipe with paired rows, which `test_new_recipe.py` adds to a copy of the source."""
