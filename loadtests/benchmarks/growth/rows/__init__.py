"""The rows of the benchmark, in one module per group."""
