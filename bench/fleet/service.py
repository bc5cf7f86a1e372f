"""The HTTP service that the rollout benchmark deploys. Usage: service.py RELEASE ADDRESS PORT START_LOG

Answers every request with RELEASE. It avoids `http.server`, whose imports would add to the time of every restart.
"""

import os
import signal
import socket
import sys
import time

CRASHING_RELEASE = "crash"
# Crashes only in the instance that starts last.
LATE_RELEASE = "late"
INSTANCES = 8
CRASH_AFTER_S = 1
# The time to start, once the file START_LOG.slow exists.
SLOW_START_S = 0.5


def main() -> None:
    release, address, port, start_log = sys.argv[1:]
    response = f"HTTP/1.0 200 OK\r\nContent-Length: {len(release)}\r\n\r\n{release}".encode()
    if os.path.exists(f"{start_log}.slow"):  # noqa: PTH110 - importing pathlib takes as long as starting Python
        time.sleep(SLOW_START_S)
    server = socket.create_server((address, int(port)))
    line = f"{release} {address} {port}\n"

    def record(path: str) -> list[str]:
        with open(path, "a+") as log:  # noqa: PTH123 - as above
            log.write(f"{time.monotonic()} {line}")
            log.seek(0)
            return log.readlines()

    def stop(*_: object) -> None:
        record(f"{start_log}.stops")
        sys.exit(1)

    for number in (signal.SIGALRM, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, stop)
    late = [entry for entry in record(start_log) if entry.split()[1] == LATE_RELEASE]
    is_last = any(entry.endswith(line) for entry in late[INSTANCES - 1 :])
    if release == CRASHING_RELEASE or is_last:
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
