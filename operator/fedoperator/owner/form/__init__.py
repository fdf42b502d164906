"""The form with which the web page answers a request."""
