"""Training scripts that come with fedtrain, so that `spec.recipe` needs no code."""
