"""Tests of the benchmark tools. They start no server."""
