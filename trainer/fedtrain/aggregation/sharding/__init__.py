"""Splits an aggregation across processes (shards) that share only the exchange volume."""
