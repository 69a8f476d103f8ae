"""Queue workers. `worker.py` describes how the parts fit together."""
