"""Detects the patches of gevent and eventlet, with which a worker may hang."""

import sys

from .._core import log

#: For each library: a module, its function that tells whether something is patched, and the names to check,
#: on which the worker's threads depend.
_CHECKS = (
    ("gevent.monkey", "is_module_patched", ("threading", "socket", "queue")),
    ("eventlet.patcher", "is_monkey_patched", ("thread", "socket")),
)


def warn_about_green_threads() -> None:
    for module, function, needed in _CHECKS:
        if module in sys.modules and any(map(getattr(sys.modules[module], function), needed)):
            advice = "if the worker hangs, apply the patch only where the web server starts, for example in wsgi.py"
            log.warning("%s has patched this process; %s", module.partition(".")[0], advice)
