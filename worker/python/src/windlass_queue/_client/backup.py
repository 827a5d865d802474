"""Downloads a backup into a file."""

import os
import tempfile
from pathlib import Path

from .._transport import Connection


def save_backup(server: Connection, path: str | os.PathLike[str]) -> int:
    """Returns the size of the archive. It gets its name only when it is complete and on disk."""
    target = Path(path)
    if target.is_dir() or os.fspath(path).endswith(("/", os.sep)):
        raise IsADirectoryError(f"{target} is a directory; name a file, such as {target / 'windlass.backup'}")
    # Only the owner may read this file, which matters because a backup holds all payloads.
    descriptor, partial = tempfile.mkstemp(".partial", f"{target.name}.", target.parent)
    try:
        with os.fdopen(descriptor, "wb") as file:
            server.download("/backup", file.write)
            file.flush()
            os.fsync(descriptor)
            size = file.tell()
        os.replace(partial, target)
    except BaseException:
        Path(partial).unlink(missing_ok=True)
        raise
    return size
