"""The package's logger."""

import logging

log = logging.getLogger("windlass")

#: The kind of a message is its topic, so subjects may be unlimited.
_WARNINGS_MAX = 10_000
_warned: set[tuple[str, str]] = set()


def warn_once(subject: str, message: str, *details: object) -> None:
    """Logs each message once for a subject, such as a job's kind. The subject is the first value of the format."""
    if (subject, message) not in _warned and len(_warned) < _WARNINGS_MAX:
        _warned.add((subject, message))
        log.warning(message, subject, *details)
