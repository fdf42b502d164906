"""The package fedtrain.aggregation.storage."""
