"""Applications that the tests run with `windlass-worker`."""
