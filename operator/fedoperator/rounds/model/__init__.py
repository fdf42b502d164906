"""Where the model comes from, and what describes it."""
