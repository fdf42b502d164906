"""In-memory cluster simulators for the tests of the round logic."""
