"""The parts of `deploy/dist`."""
