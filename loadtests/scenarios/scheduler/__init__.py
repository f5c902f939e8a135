"""Checks of the chart with the real API server, controllers and scheduler of Kubernetes."""
