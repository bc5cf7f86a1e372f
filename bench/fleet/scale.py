#!/usr/bin/env python3
"""Measures, on loopback, many machines that join at once, and a peer with many deployments. Usage: scale.py BINARY."""

import contextlib
import http.client
import os
import re
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

BINARY = str(Path(sys.argv[1]).resolve())
TICKS_PER_S = os.sysconf("SC_CLK_TCK")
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


def cpu_s(process: Process) -> float:
    fields = Path(f"/proc/{process.pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / TICKS_PER_S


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


def at_once(what: str, commands: list[list[str]], server: Process, port: int) -> None:
    answers: list[float] = []
    is_over = threading.Event()

    def probe() -> None:
        while not is_over.wait(0.02):
            answers.append(ready_s(port))

    prober = threading.Thread(target=probe)
    prober.start()
    began = time.monotonic()
    used_s = cpu_s(server)
    processes = [start(*command) for command in commands]
    failed = sum(process.wait() != 0 for process in processes)
    is_over.set()
    prober.join()
    print(
        f"{len(commands)} {what}: {time.monotonic() - began:.1f} s, {failed} failed, "
        f"{cpu_s(server) - used_s:.2f} s of the server's CPU, slowest /ready {max(answers):.3f} s"
    )


def joins(count: int) -> None:
    with cluster() as (server, port, invitation):
        directories = [f"machine-{number}" for number in range(count)]
        at_once("joins", [["cluster", "join", invitation, "--data-dir", it] for it in directories], server, port)
        address = re.findall(r"127\.0\.0\.1:\d+", Path("machine-0/cluster/member.json").read_text())[0]
        at_once("renewals", [["cluster", "renew", address, "--data-dir", it] for it in directories], server, port)


def deployments(count: int) -> None:
    with cluster() as (_, port, invitation):
        client = ["--url", f"http://127.0.0.1:{port}", "--user", "ci"]
        Path("fleet").mkdir()
        table = '[[peer.deploy]]\nname = "ci/{0}"\npath = "{1}/{0}"\nhealth = "true"\n'
        Path("fleet/all.toml").write_text("".join(table.format(number, Path.cwd()) for number in range(count)))
        run("push", "fleet", *client)
        for number in range(count):
            Path("page").write_text(str(number))
            run("push", "page", "--name", str(number), *client)
        flags = ["--port", "0", "--data-dir", "peer", "--invitation", invitation, "--config-from", "ci/fleet"]
        began = time.monotonic()
        with running("peer", *flags) as peer:
            while not all(Path(str(number)).exists() for number in range(count)):
                time.sleep(0.05)
            run("status", "--wait", "5m", *client)
            elapsed_s = time.monotonic() - began
            print(f"{count} deployments: live in {elapsed_s:.1f} s, {cpu_s(peer):.2f} s of the peer's CPU")


if __name__ == "__main__":
    for machines in (30, 300):
        joins(machines)
    for names in (25, 250):
        deployments(names)
