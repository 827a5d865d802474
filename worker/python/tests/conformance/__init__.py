"""Interprets the scenarios of `worker/conformance`, whose README describes their format."""
