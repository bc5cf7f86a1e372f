"""The HTTP service that the rollout benchmark deploys. Usage: service.py RELEASE ADDRESS PORT START_LOG

Answers every request with RELEASE. It avoids `http.server`, whose imports would add to the time of every restart.
"""

import signal
import socket
import sys
import time

CRASHING_RELEASE = "crash"
CRASH_AFTER_S = 1


def main() -> None:
    release, address, port, start_log = sys.argv[1:]
    response = f"HTTP/1.0 200 OK\r\nContent-Length: {len(release)}\r\n\r\n{release}".encode()
    server = socket.create_server((address, int(port)))
    with open(start_log, "a") as log:  # noqa: PTH123 - importing pathlib takes as long as starting Python
        log.write(f"{time.monotonic()} {release} {address} {port}\n")
    if release == CRASHING_RELEASE:
        signal.signal(signal.SIGALRM, lambda *_: sys.exit(1))
        signal.alarm(CRASH_AFTER_S)
    while True:
        connection, _ = server.accept()
        with connection:
            try:
                connection.recv(65536)
                connection.sendall(response)
            except ConnectionError:
                continue


if __name__ == "__main__":
    main()
