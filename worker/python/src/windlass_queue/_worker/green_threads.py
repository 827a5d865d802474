"""Detects the patches of gevent and eventlet, with which a worker would hang."""

from __future__ import annotations

import sys

#: For each library: the module and function that tell whether something is patched, and what the worker's threads need.
_CHECKS = (
    ("gevent.monkey", "is_module_patched", ("threading", "socket", "queue")),
    ("eventlet.patcher", "is_monkey_patched", ("thread", "socket")),
)


def refuse_green_threads() -> None:
    """Raises `ValueError` if one of these libraries has patched this process."""
    for module, function, needed in _CHECKS:
        if module in sys.modules and any(map(getattr(sys.modules[module], function), needed)):
            raise ValueError(
                f"{module.partition('.')[0]} has patched this process, but a worker needs real threads and sockets; "
                "apply the patch only where the web server starts, for example in wsgi.py"
            )
