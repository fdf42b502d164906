"""One attempt's result or failure, and its retry."""
