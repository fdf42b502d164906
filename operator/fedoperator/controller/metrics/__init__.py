"""The package fedoperator.controller.metrics."""
