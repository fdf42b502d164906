"""Reference implementations of the strategies, and in-process rounds to compare with them."""
