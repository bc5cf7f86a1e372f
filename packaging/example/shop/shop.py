"""Serves the file `page`, and a health check at /healthz."""

import http.server
import pathlib

PAGE = pathlib.Path("page").read_bytes()


class Shop(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        status, body = {
            "/": (200, PAGE),
            "/healthz": (200, b"ok\n"),
        }.get(self.path.partition("?")[0], (404, b"not found\n"))
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        pass


http.server.ThreadingHTTPServer(("", 8080), Shop).serve_forever()
