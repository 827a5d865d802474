"""An HTTP proxy in front of a test's server, which records requests and injects faults. It refuses upgrades."""

import http.client
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

#: Makes the proxy forward a request and then close the connection without a response.
CUT = object()


class Proxy:
    """`fault(path, body)` returns `None` to forward a request, `CUT`, or the status and body of a response.

    `namespaces` maps names to further servers, each of which plays the namespace `/n/NAME`.
    """

    def __init__(self, server, namespaces=None):
        self.namespaces = namespaces or {}
        self.requests = []
        self.fault = lambda path, body: None
        #: Changes the path, without its query, before it is forwarded.
        self.rewrite = lambda path: path
        self._http = _Server(("127.0.0.1", 0), _Handler)
        self._http.proxy, self._http.target = self, server.address
        self._http.handle_error = lambda *_: None
        self.url = f"http://127.0.0.1:{self._http.server_port}"
        threading.Thread(target=self._http.serve_forever, args=(0.05,), daemon=True).start()

    def bodies(self, path):
        return [body for requested, body in list(self.requests) if requested == path]

    def fail_once(self, path, fault):
        faults = [fault]
        self.fault = lambda requested, body: faults.pop() if requested == path and faults else None

    def close(self):
        self._http.shutdown()
        self._http.server_close()


class _Server(ThreadingHTTPServer):
    request_queue_size = 128


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def forward(self):
        if "Upgrade" in self.headers:
            self.send_error(501)
            return
        data = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        path, body = self.path.replace("/api/v1", "", 1), json.loads(data) if data else None
        self.server.proxy.requests.append((path, body))
        fault = self.server.proxy.fault(path, body)
        if isinstance(fault, tuple):
            status, response = fault[0], fault[1] if isinstance(fault[1], bytes) else json.dumps(fault[1]).encode()
        else:
            prefix, api, rest = self.path.partition("/api/v1")
            target = self.server.proxy.namespaces[prefix.removeprefix("/n/")].address if prefix else self.server.target
            connection = http.client.HTTPConnection(target)
            headers = {name: value for name, value in self.headers.items() if name.startswith("Windlass-")}
            route, mark, parameters = rest.partition("?")
            rest = self.server.proxy.rewrite(route) + mark + parameters
            connection.request(self.command, api + rest, data, {"Content-Type": "application/json", **headers})
            answer = connection.getresponse()
            status, response = answer.status, answer.read()
            connection.close()
        if fault is CUT:
            self.close_connection = True
            return
        self.send_response(status)
        self.send_header("Content-Length", str(len(response)))
        self.end_headers()
        self.wfile.write(response)

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = forward

    def log_message(self, *_):
        pass
