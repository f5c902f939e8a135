"""Checks of outgoing connections whose servers are dead or silent, with real processes."""
