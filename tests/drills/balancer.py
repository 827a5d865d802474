"""Starts HAProxy in front of all nodes."""

import contextlib
import shutil
import subprocess
from pathlib import Path

from servers import Node, free_port

#: These checks take a node back after 15 s, which is longer than a lease.
_CHECK = "check inter 5s fall 2 rise 3"
_DEFAULTS = """defaults
 timeout connect 1s
 timeout client 11m
 timeout server 11m
 option redispatch 1
 option httpchk GET /readyz?ignore_space=true
"""


def start_balancer(stack: contextlib.ExitStack, directory: Path, nodes: list[Node]) -> tuple[int, int]:
    """Returns its HTTP port and its native port."""
    config, ports = _DEFAULTS, (free_port(), free_port())
    for mode, port in zip(("http", "tcp"), ports, strict=True):
        config += f"listen {mode}\n mode {mode}\n bind 127.0.0.1:{port}\n"
        for node in nodes:
            target = node.http if mode == "http" else node.native
            config += f" server {node.name} 127.0.0.1:{target} {_CHECK} port {node.http}\n"
    (directory / "haproxy.cfg").write_text(config)
    command = [shutil.which("haproxy") or "/usr/sbin/haproxy", "-db", "-f", "haproxy.cfg"]
    log = stack.enter_context((directory / "haproxy.log").open("w"))
    stack.callback(stack.enter_context(subprocess.Popen(command, cwd=directory, stderr=log)).kill)
    return ports
