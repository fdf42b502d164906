"""Gateways, proxies and federations that both the benchmarks and the tests set up.

The tests may import this package, but nothing outside `tests` imports the tests.
"""
