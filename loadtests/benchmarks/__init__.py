"""Measurements of speed and cost, with real processes."""
