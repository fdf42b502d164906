"""The package fedtrain.aggregation.sharding."""
