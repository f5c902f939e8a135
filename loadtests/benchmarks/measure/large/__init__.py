"""The parts of the benchmark `measure/large_data.py`."""
