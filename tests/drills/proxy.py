"""A reverse proxy in front of one node that can answer with errors of its own, as an ingress does during a reload."""

import http.client
import select
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Proxy(ThreadingHTTPServer):
    def __init__(self, upstream: int) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.upstream = upstream
        #: The status of every response, or `None` to forward the requests.
        self.error: int | None = None
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, *_: object) -> None:
        """Clients and nodes that are killed break their connections."""


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Proxy

    def _forward(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, content_type, answer = self.server.error, "text/html", b"<h1>No route</h1>"
        if status is None:
            node = http.client.HTTPConnection("127.0.0.1", self.server.upstream)
            try:
                node.request(self.command, self.path, body, dict(self.headers))
                # Like nginx, give up a request whose client has gone.
                if node.sock not in select.select([node.sock, self.connection], [], [])[0]:
                    raise ConnectionResetError
                response = node.getresponse()
                status, content_type, answer = response.status, response.getheader("Content-Type", ""), response.read()
            finally:
                node.close()
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    do_GET = do_POST = do_PUT = do_DELETE = _forward

    def log_message(self, *_: object) -> None:
        pass
