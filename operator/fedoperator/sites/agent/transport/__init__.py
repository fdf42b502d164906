"""The agent's HTTP client for the gateway: retries, downloads and resumable uploads."""
