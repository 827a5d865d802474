"""Tests for an application's jobs. The two context managers are also pytest fixtures of the same names.

    with windlass_fake() as fake:
        sign_up("ada@example.org")
        assert fake.enqueued(send_welcome) == [{"to": "ada@example.org"}]
        fake.run_all()

Both redirect every `Windlass` of the process, in all threads.
"""

from ._fake import Fake, windlass_fake
from ._server import LocalServer, windlass_server

__all__ = ["Fake", "LocalServer", "windlass_fake", "windlass_server"]
