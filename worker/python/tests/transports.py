"""Observes and selects the transport of enqueues, and provides proxies that pass on or disturb an upgrade."""

import contextlib
import os
import shutil
import socket
import subprocess
import threading

from support import DEADLINE, until

from windlass_queue import OutgoingJob
from windlass_queue._client.merger import Merger
from windlass_queue._transport import Connection, upgrade


class Transports:
    """`used` has `"upgraded"` or `"http"` for the first try of each lone or merged enqueue in this process."""

    def __init__(self, monkeypatch):
        self._monkeypatch, self.has_only_http = monkeypatch, False
        self.used, self.frames = [], []
        send_frame, post = Connection.send_frame, Merger._post

        def record_frame(connection, data):
            if (exchange := send_frame(connection, data)) is not None:
                self.used.append("upgraded")
                self.frames.append(data)
            return exchange

        def record_post(merger, jobs, since=None, begun=None):
            self.used += [] if begun else ["http"]
            return post(merger, jobs, since, begun)

        monkeypatch.setattr(Connection, "send_frame", record_frame)
        monkeypatch.setattr(Merger, "_post", record_post)
        # On an overloaded machine, these timeouts would change the transport.
        monkeypatch.setattr(upgrade, "_CONNECT_TIMEOUT", DEADLINE)
        self.send_copies_after(DEADLINE)

    def send_copies_after(self, seconds):
        self._monkeypatch.setattr("windlass_queue._transport.connection.SILENCE", seconds)

    def use_only_http(self):
        self.has_only_http = True
        self._monkeypatch.setattr(upgrade, "UPGRADED_MAX", 0)

    def upgrade(self, jobs):
        """Enqueues jobs in another queue until the client has an upgraded connection, and returns the client."""
        used, frames = len(self.used), len(self.frames)
        until(lambda: jobs.enqueue_many([OutgoingJob("first", None, queue="first")]) and self.used[-1] == "upgraded")
        del self.used[used:], self.frames[frames:]
        return jobs


class Tunnel:
    """A TCP proxy. `respond(data)` gets the server's bytes on upgraded connections, and returns the parts to pass on.

    A part that is `None` closes the connection.
    """

    def __init__(self, server):
        self.respond = lambda data: [data]
        #: The number of requests for an upgrade.
        self.upgrades = 0
        host, _, port = server.address.rpartition(":")
        self._target, self._listener = (host, int(port)), socket.create_server(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self._listener.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self):
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=(self._listener.accept()[0],), daemon=True).start()

    def _serve(self, client):
        with client, contextlib.suppress(OSError), socket.create_connection(self._target) as server:
            for connection in client, server:
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            is_upgrade = b"/jobs/upgrade " in client.recv(1 << 16, socket.MSG_PEEK)
            self.upgrades += is_upgrade
            requests = threading.Thread(target=self._copy, args=(client, server, False), daemon=True)
            requests.start()
            self._copy(server, client, is_upgrade)
            requests.join()

    def _copy(self, source, target, is_disturbed):
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                for part in self.respond(data) if is_disturbed else [data]:
                    target.shutdown(socket.SHUT_RDWR) if part is None else target.sendall(part)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


_NGINX = """
daemon off;
master_process off;
pid nginx.pid;
error_log stderr;
events {{}}
http {{
    access_log off;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp; uwsgi_temp_path temp; scgi_temp_path temp;
    map $http_upgrade $windlass_connection {{ default upgrade; "" ""; }}
    upstream windlass {{ server {target} max_fails=0; keepalive 64; }}
    server {{
        listen {address} reuseport;
        location /queue/ {{
            proxy_pass http://windlass/;
            proxy_http_version 1.1;
            proxy_set_header Host $http_host;
            {headers}
        }}
    }}
}}
"""
_NGINX_HEADERS = {
    "nginx": "proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection $windlass_connection;",
    "nginx without upgrades": 'proxy_set_header Connection "";',
}
_HAPROXY = """
global
    nbthread 1
    maxconn 100
listen windlass
    bind {address}
    mode http
    timeout connect 1m
    timeout client 11m
    timeout server 11m
    http-request replace-path /queue(.*) \\1
    server node {target}
"""


@contextlib.contextmanager
def reverse_proxy(name, server, folder):
    """Runs nginx or HAProxy, and yields a URL with a prefix."""
    program = shutil.which(name.split()[0], path=f"{os.environ['PATH']}:/usr/sbin")
    assert program, "install the Debian packages nginx-light and haproxy"
    # The port stays reserved, and both programs can bind it too.
    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        reserved.bind(("127.0.0.1", 0))
        address, file = f"127.0.0.1:{reserved.getsockname()[1]}", folder / "proxy.conf"
        text = _HAPROXY if name == "haproxy" else _NGINX
        file.write_text(text.format(address=address, target=server.address, headers=_NGINX_HEADERS.get(name)))
        flags = ["-db", "-f", file] if name == "haproxy" else ["-e", "stderr", "-p", folder, "-c", file]
        process = subprocess.Popen([program, *flags])
        try:
            until(lambda: process.poll() is not None or _accepts(reserved.getsockname()))
            assert process.poll() is None
            yield f"http://{address}/queue"
        finally:
            process.kill()
            process.wait(DEADLINE)


def _accepts(address):
    with socket.socket() as probe:
        return probe.connect_ex(address) == 0
