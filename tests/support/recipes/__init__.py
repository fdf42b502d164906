"""Models and data for the built-in recipes."""
