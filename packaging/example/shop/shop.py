"""Serves the file `page`, a health check for Grapevine at /healthz, and one for a load balancer at /ready."""

import http.server
import pathlib

DRAINED = pathlib.Path("/srv/shop/drained")
print("starting, drained:", DRAINED.exists(), flush=True)
PAGE = pathlib.Path("page").read_bytes()


class Shop(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        status, body = {
            "/": (200, PAGE),
            "/healthz": (200, b"ok\n"),
            "/ready": (503, b"drained\n") if DRAINED.exists() else (200, b"ok\n"),
        }.get(self.path.partition("?")[0], (404, b"not found\n"))
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        pass


http.server.ThreadingHTTPServer(("", 8080), Shop).serve_forever()
