"""Finds transactions around steps, and with the development checks also uncommitted writes."""
