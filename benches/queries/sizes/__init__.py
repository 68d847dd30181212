"""The benchmarks of `scale.py`."""
