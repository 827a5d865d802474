"""Helpers for testing an application's jobs. The two context managers are also pytest fixtures of the same names.

```python
with windlass_fake() as fake:
    sign_up("ada@example.org")
    assert fake.enqueued(send_welcome) == [{"to": "ada@example.org"}]
    fake.run_all()
```

`windlass_fake` needs no server and yields a `Fake`. `windlass_server` starts a real one and yields a `LocalServer`.
Both redirect every `Windlass` of the process, in all threads, and run no job until you call `Runner.run_all`.
"""

from ._fake import Fake, windlass_fake
from ._runner import Runner
from ._server import LocalServer, windlass_server

__all__ = ["Fake", "LocalServer", "Runner", "windlass_fake", "windlass_server"]
