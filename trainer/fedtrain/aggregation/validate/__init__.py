"""The package fedtrain.aggregation.validate."""
