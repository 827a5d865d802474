"""Keeps the last lines that a handler has logged, and appends them to the error of a failed attempt."""

import collections
import threading
from datetime import datetime, timezone

#: Separates an error from the log lines that follow it.
MARK = "\n--- log ---\n"
#: The server's limit for an error with its log lines, and the part of it that the lines may use.
_ERROR_BYTES_MAX, _LOG_BYTES_MAX = 16 * 1024, 4 * 1024
#: A longer message loses its middle, so that it does not displace all other lines.
_MESSAGE_BYTES_MAX = 2 * 1024
_CUT = "\n  … (cut) …\n  ".encode()


class AttemptLog:
    """The newest log entries of one attempt. It is safe across threads."""

    __slots__ = ("_bytes", "_entries", "_lock")

    def __init__(self) -> None:
        self._entries: collections.deque[bytes] = collections.deque()
        #: The size of the entries, with a line break after each.
        self._bytes = 0
        # It is re-entrant, because a signal handler or finaliser may log.
        self._lock = threading.RLock()

    def add(self, entry: bytes) -> None:
        """Adds the result of `log_entry`, and drops the oldest entries that no longer fit."""
        with self._lock:
            self._entries.append(entry)
            self._bytes += len(entry) + 1
            while self._bytes > _LOG_BYTES_MAX:
                self._bytes -= len(self._entries.popleft()) + 1

    def entries(self) -> list[bytes]:
        with self._lock:
            return list(self._entries)

    def replace(self, entries: list[bytes]) -> None:
        """Takes the `entries` of the same attempt from the process that runs it."""
        with self._lock:
            self._entries = collections.deque(entries)
            self._bytes = sum(map(len, entries)) + len(entries)

    def append_to(self, error: str) -> str:
        """Returns the error followed by the lines, within the server's limit."""
        with self._lock:
            lines = b"\n".join(self._entries)
        if not lines:
            return error
        # An error may quote the error of another job. Its mark is indented, so that the text is not split there.
        error = error.replace("\n--- log ---", "\n --- log ---")
        return _clip(error, _ERROR_BYTES_MAX - len(MARK) - len(lines)) + MARK + lines.decode()


def log_entry(level: str, message: str) -> bytes:
    """Formats a message with the current time. Its further lines are indented, so that none looks like an entry."""
    time = datetime.now(timezone.utc).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    text = _clip(f"{level} {message.rstrip()}".replace("\n", "\n  "), _MESSAGE_BYTES_MAX)
    return f"{time} {text}".encode()


def _clip(text: str, bytes_max: int) -> str:
    """Keeps a quarter from the beginning and the rest from the end, where a traceback has the actual error."""
    data = text.encode()
    if len(data) <= bytes_max:
        return text
    room = bytes_max - len(_CUT)
    return (data[: room // 4] + _CUT + data[room // 4 - room :]).decode(errors="ignore")


def safe_text(value: object) -> str:
    """Converts any value to valid Unicode text, with lone surrogates escaped. It never raises."""
    try:
        return str(value).encode("utf-8", "backslashreplace").decode()
    except Exception:  # noqa: BLE001
        return f"a {type(value).__name__} that cannot be shown"


def class_path(error: BaseException) -> str:
    """Names the class as a traceback does."""
    module, name = type(error).__module__, type(error).__qualname__
    return name if module in ("builtins", "__main__") else f"{module}.{name}"
