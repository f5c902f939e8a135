"""Tests of berth-connect against real servers. Start them with run.py."""
