"""Floods a cluster with each sort of request, beside a quiet caller. rows.py has the table, and run.py runs it."""
