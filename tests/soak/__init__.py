"""`make soak`: searches for faults with new random cases, for a given time."""
