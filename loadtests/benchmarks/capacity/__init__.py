"""Measures overload and scale-out with real programs under processor quotas. README.md explains the method."""
