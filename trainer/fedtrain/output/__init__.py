"""The Job of spec.output, which exports a training's final model into a claim."""
