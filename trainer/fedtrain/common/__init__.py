"""The package fedtrain.common."""
