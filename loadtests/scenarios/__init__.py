"""Tests that try one feature at a time, with real processes."""
