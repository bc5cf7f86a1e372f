"""Copy a file over bare TCP: `receive FILE PORT`, or `send FILE PORT HOST CONNECTIONS`.

Each connection carries an offset and then its share of the file. The receiver closes it once that is written.
"""

import os
import socket
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

OFFSET_BYTES = 8
BUFFER_BYTES = 1 << 20


def receive(path: Path, port: int) -> None:
    def write(connection: socket.socket) -> None:
        with connection:
            offset = int.from_bytes(connection.recv(OFFSET_BYTES, socket.MSG_WAITALL))
            while data := connection.recv(BUFFER_BYTES):
                offset += os.pwrite(file.fileno(), data, offset)

    with path.open("wb") as file, socket.create_server(("", port)) as listener:
        while True:
            threading.Thread(target=write, args=(listener.accept()[0],), daemon=True).start()


def send(path: Path, port: int, host: str, connections: int) -> None:
    share_bytes = -(-path.stat().st_size // connections)

    def send_share(number: int) -> None:
        with path.open("rb") as file, socket.create_connection((host, port)) as connection:
            connection.sendall((number * share_bytes).to_bytes(OFFSET_BYTES))
            connection.sendfile(file, number * share_bytes, share_bytes)
            connection.shutdown(socket.SHUT_WR)
            connection.recv(1)

    with ThreadPoolExecutor(connections) as pool:
        list(pool.map(send_share, range(connections)))


if __name__ == "__main__":
    if sys.argv[1] == "receive":
        receive(Path(sys.argv[2]), int(sys.argv[3]))
    else:
        send(Path(sys.argv[2]), int(sys.argv[3]), sys.argv[4], int(sys.argv[5]))
