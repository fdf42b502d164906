"""The chart values with which the tests install a site and its coordinator."""

VALUES = {
    "site.name": "hospital-a",
    "site.gateway": "https://fed.example.org",
    "site.exchange.size": "200Gi",
}

COORDINATOR = {
    "gateway.host": "fed.example.org",
    "tracking.enabled": True,
    "tracking.mlflow.uri": "http://mlflow:5000",
}
"""The values of a coordinator that has all of its pods."""
