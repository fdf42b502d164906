"""The package fedoperator.kube."""
