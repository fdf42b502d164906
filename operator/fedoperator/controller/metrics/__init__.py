"""The operator's Prometheus metrics, about each training and about itself."""
