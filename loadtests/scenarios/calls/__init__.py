"""Checks of outgoing calls with real processes."""
