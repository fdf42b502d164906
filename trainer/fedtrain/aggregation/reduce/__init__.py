"""The package fedtrain.aggregation.reduce."""
