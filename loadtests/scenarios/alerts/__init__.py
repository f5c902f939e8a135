"""Tests of findings, alerts, spans and logs, on real processes."""
