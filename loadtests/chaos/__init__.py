"""Chaos tests with real processes and checked histories. README.md says how to run them."""
