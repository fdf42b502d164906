"""The chart values with which the tests install a site."""

VALUES = {
    "site.name": "hospital-a",
    "site.gateway": "https://fed.example.org",
    "site.exchange.size": "200Gi",
}
