"""Runs the binary that the first argument names as a cluster on loopback."""

import contextlib
import http.client
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

BINARY = str(Path(sys.argv[1]).resolve())
Process = subprocess.Popen[bytes]


def free_port() -> int:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return int(listener.getsockname()[1])


def run(*args: str) -> str:
    return subprocess.run([BINARY, *args], check=True, capture_output=True, text=True).stdout


def start(*args: str) -> Process:
    return subprocess.Popen([BINARY, *args], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


@contextlib.contextmanager
def running(*args: str) -> Iterator[Process]:
    process = start(*args)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def ready_s(port: int) -> float:
    """Returns how long /ready takes to answer."""
    began = time.monotonic()
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port)) as connection:
        connection.request("GET", "/ready")
        connection.getresponse().read()
    return time.monotonic() - began


def wait_until_listening(server: Process, port: int) -> None:
    while server.poll() is None:
        with contextlib.suppress(ConnectionError):
            ready_s(port)
            return
        time.sleep(0.05)
    raise RuntimeError("the server has exited")


@contextlib.contextmanager
def cluster() -> Iterator[tuple[Process, int, str]]:
    """Runs a server in a new working directory. Yields it, its API's port and an invitation."""
    with tempfile.TemporaryDirectory() as directory, contextlib.chdir(directory):
        port = free_port()
        peer_port = free_port()
        run("cluster", "init")
        invitation = run("cluster", "invite", "--address", f"127.0.0.1:{peer_port}", "--uses", "unlimited").split()[-1]
        with running("serve", "--peers", "0", "--port", str(port), "--peer-port", str(peer_port)) as server:
            wait_until_listening(server, port)
            yield server, port, invitation
