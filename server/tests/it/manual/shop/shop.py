"""A shop that needs its settings, reads its key if it has one, and stores each POST body in `uploads`."""

import http.server
import pathlib
import sys
import time

ROOT = pathlib.Path(sys.argv[1])
SETTINGS = max(ROOT.glob("env*"), key=lambda link: link.lstat().st_mtime_ns).read_text()
KEY = "".join(path.read_text() for path in ROOT.glob("key"))
PAGE = pathlib.Path("page").read_text()


class Shop(http.server.BaseHTTPRequestHandler):
    def respond(self) -> None:
        body = f"{PAGE} {SETTINGS} {KEY}".strip().encode()
        self.send_response(500 if PAGE == "broken" else 200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self) -> None:
        self.respond()

    def do_POST(self) -> None:
        with pathlib.Path("uploads/orders").open("ab") as orders:
            orders.write(self.rfile.read(int(self.headers["Content-Length"])))
        self.respond()

    def log_message(self, format: str, *args: object) -> None:
        pass


time.sleep(0.3)  # a slow start, so that a restart without a drain loses requests
server = http.server.ThreadingHTTPServer(("127.0.0.1", int(sys.argv[2])), Shop)
server.timeout = 0.5
while ROOT.exists():
    server.handle_request()
