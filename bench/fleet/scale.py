#!/usr/bin/env python3
"""Measures, on loopback, many machines that join at once, and a peer with many deployments. Usage: scale.py BINARY."""

import os
import re
import threading
import time
from pathlib import Path

from loopback import Process, cluster, ready_s, run, running, start

TICKS_PER_S = os.sysconf("SC_CLK_TCK")


def cpu_s(process: Process) -> float:
    fields = Path(f"/proc/{process.pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / TICKS_PER_S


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
