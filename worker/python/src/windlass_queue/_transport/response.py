"""Reads HTTP/1.1 responses. `http.client` needs more time for this than the server needs to store a job."""

import re
from collections.abc import Callable, Iterator

#: The limits of the status line with the headers, and of one line in a chunked body.
HEAD_BYTES_MAX = 64 * 1024
_LINE_BYTES_MAX = 8 * 1024
#: The limits of informational responses before the final one, and of the trailers after a chunked body.
_INTERIM_RESPONSES_MAX, _TRAILERS_MAX = 16, 100
#: The limit of a body that is read into memory.
BODY_BYTES_MAX = 1 << 30

_STATUS = re.compile(rb"HTTP/1\.([01]) ([1-9]\d\d)(?:[ \r\n]|$)")
_END_OF_HEAD = re.compile(rb"\n\r?\n")
_END_OF_LINE = re.compile(rb"\n")
_HEADER = re.compile(rb"\n(content-length|content-type|connection|transfer-encoding|retry-after):([^\n]*)")
_LENGTH = re.compile(rb"\d{1,18}")
_CHUNK_SIZE = re.compile(rb"([0-9a-fA-F]{1,15})[ \t]*(?:;.*)?\r?")


class ProtocolError(OSError):
    """The response is incomplete, or is not HTTP."""


class Response:
    """Reads the head at once, and the body on demand. `receive` returns the next bytes, or none at the end."""

    def __init__(self, receive: Callable[[], bytes], method: str, received: bytes = b"") -> None:
        self._receive, self._buffer = receive, received
        #: Whether the body has been read, and the connection can carry another request.
        self.is_reusable = False
        for _ in range(_INTERIM_RESPONSES_MAX):
            head = self._read_until(_END_OF_HEAD, HEAD_BYTES_MAX)
            if (line := _STATUS.match(head)) is None:
                raise ProtocolError(f"the response is not HTTP/1.1: {head[:40]!r}")
            if (status := int(line[2])) >= 200:
                break
        else:
            raise ProtocolError("there are too many informational responses")
        self.status = status
        #: The headers that this package uses, in lower case. Repeated ones are joined by commas.
        self.headers: dict[bytes, bytes] = {}
        for name, value in _HEADER.findall(head.lower()):
            self.headers[name] = self.headers[name] + b"," + value.strip() if name in self.headers else value.strip()
        self._keeps_alive = line[1] == b"1" and b"close" not in self.headers.get(b"connection", b"")
        self._has_body = method != "HEAD" and status not in (204, 304)

    def read(self) -> bytes:
        """Returns the whole body."""
        # A small body usually arrives together with the head.
        is_complete = self.headers.get(b"content-length") == b"%d" % len(self._buffer)
        if is_complete and self._has_body and b"transfer-encoding" not in self.headers:
            self.is_reusable = self._keeps_alive
            return self._buffer
        parts, size = [], 0
        for part in self.parts():
            if (size := size + len(part)) > BODY_BYTES_MAX:
                raise ProtocolError(f"the response has more than {BODY_BYTES_MAX} bytes")
            parts.append(part)
        return b"".join(parts)

    def parts(self) -> Iterator[bytes]:
        """Yields the body as it arrives."""
        if not self._has_body:
            pass
        elif (coding := self.headers.get(b"transfer-encoding")) is not None:
            if coding != b"chunked":
                raise ProtocolError(f"the transfer encoding {coding[:40]!r} was not asked for")
            yield from self._chunks()
        elif (lengths := self.headers.get(b"content-length")) is not None:
            length, *others = {text.strip() for text in lengths.split(b",")}
            if others or not _LENGTH.fullmatch(length):
                raise ProtocolError(f"the content length {lengths[:40]!r} is not valid")
            yield from self._read_exactly(int(length))
        else:
            self._keeps_alive = False
            yield self._buffer
            yield from iter(self._receive, b"")
        # Surplus bytes would be taken for the response to the next request.
        self.is_reusable = self._keeps_alive and not self._buffer

    def _chunks(self) -> Iterator[bytes]:
        while True:
            if (line := _CHUNK_SIZE.fullmatch(self._read_until(_END_OF_LINE, _LINE_BYTES_MAX))) is None:
                raise ProtocolError("the size of a chunk is not valid")
            if (size := int(line[1], 16)) == 0:
                break
            yield from self._read_exactly(size)
            if not self._read_empty_line():
                raise ProtocolError("a chunk is longer than its size")
        if not any(self._read_empty_line() for _ in range(_TRAILERS_MAX)):
            raise ProtocolError("the response has too many trailers")

    def _read_empty_line(self) -> bool:
        return self._read_until(_END_OF_LINE, _LINE_BYTES_MAX) in (b"", b"\r")

    def _read_until(self, end: re.Pattern[bytes], limit: int) -> bytes:
        while (found := end.search(self._buffer, 0, limit)) is None:
            if len(self._buffer) >= limit:
                raise ProtocolError(f"the response has headers or a line of more than {limit} bytes")
            self._buffer += self._more()
        text, self._buffer = self._buffer[: found.start()], self._buffer[found.end() :]
        return text

    def _read_exactly(self, size: int) -> Iterator[bytes]:
        while size:
            data = self._buffer or self._more()
            part, self._buffer = data[:size], data[size:]
            size -= len(part)
            yield part

    def _more(self) -> bytes:
        if not (data := self._receive()):
            raise ProtocolError("the connection was closed before the response was complete")
        return data
