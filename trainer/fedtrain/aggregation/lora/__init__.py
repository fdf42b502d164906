"""The package fedtrain.aggregation.lora."""
