#!/usr/bin/env python3
"""Times commands and API requests on loopback, at a usual size and at ten times that. Usage: features.py BINARY."""

import contextlib
import http.client
import itertools
import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from loopback import BINARY, Process, cluster, run, running

SCALES = (1, 10)
# The usual size.
FILES = 10_000
OPERATIONS = 100
GRANTS = 10

MACHINES = 3
UPLOADERS = 8
REPEATS = 5
START_S = 60
SERVICE = '[[peer.service]]\nname = "shop"\ndeploy = "admin/shop={}"\nreload = "true"\nhealth = "true"\n'

# `admin` owns the service, `bulk` owns the files, and `bob` has the grants and one file.
COMMANDS = {
    "admin": [
        "status",
        "status shop",
        "status --service shop",
        "history shop",
        "diff shop",
        "push shop --dry-run",
        "promote shop staging --dry-run",
        "policy shop",
        "machines",
        "ls",
        "ls --all",
        "user list",
        "token list",
    ],
    "bob": ["status", "status admin/shop", "history admin/shop", "ls", "ls --all"],
    "bulk": ["status", "status file-1", "pull file-1 -", "trace file-1", "ls file-1234", "ls"],
}
REQUESTS = {
    "admin": [
        "/files/{shop}/history?limit=1",
        "/files/{shop}/history",
        "/files/{shop}/rollback",
        "/files/{shop}/release",
        "/operations",
        "/operations?service=shop",
        "/releases",
        "/rollouts",
        "/rollouts?complete=false",
        "/services",
        "/services/shop",
        "/machines",
        "/peers",
        "/topology",
        "/events",
        "/users",
        "/metrics",
        "/ready",
    ],
    "bob": [
        "/me",
        "/names",
        "/files?sort=updated",
        "/files?sort=name",
        "/operations",
        "/releases",
        "/rollouts",
        "/services",
        "/events",
    ],
    "bulk": [
        "/names",
        "/files",
        "/files?sort=updated",
        "/files?sort=name",
        "/files?sort=largest",
        "/files?name=file-1234",
        "/operations",
        "/rollouts",
    ],
}
# The rounds change the fleet, and leave it as they have found it.
ROUNDS = [
    ["lock shop -m freeze", "unlock shop"],
    ["machines hold web-0", "machines unhold web-0"],
    ["machines drain web-0", "machines undrain web-0"],
    ["user grant bob publish admin/shop", "user revoke bob publish admin/shop"],
]

Timings = dict[str, list[float]]


class Fleet:
    """A server with accounts, machines that run one service, and one that stores every file."""

    def __init__(self, port: int, tokens: dict[str, str]) -> None:
        self.port = port
        self.tokens = tokens
        self.files = 0
        self.operations = 0
        self.grants = 0

    def command(self, user: str, line: str) -> None:
        variables = {"GRAPEVINE_URL": f"http://127.0.0.1:{self.port}", "GRAPEVINE_TOKEN": self.tokens[user]}
        done = subprocess.run([BINARY, *line.split()], env=os.environ | variables, capture_output=True, check=False)
        if done.returncode != 0:
            raise RuntimeError(f"`{line}` failed for {user}: {(done.stdout + done.stderr).decode()[-2000:]}")

    def connect(self) -> contextlib.closing[http.client.HTTPConnection]:
        return contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port))

    def send(self, connection: http.client.HTTPConnection, user: str, path: str, upload: bytes | None = None) -> bytes:
        headers = {"Authorization": f"Bearer {self.tokens[user]}"}
        connection.request("PUT" if upload else "GET", path, upload, headers)
        response = connection.getresponse()
        body = response.read()
        if response.status >= 300:
            raise RuntimeError(f"{path} failed for {user} with status {response.status}: {body.decode()}")
        return body

    def get(self, user: str, path: str) -> bytes:
        with self.connect() as connection:
            return self.send(connection, user, path)

    def listed(self, path: str) -> list[dict[str, Any]]:
        return list(json.loads(self.get("admin", path)))

    def wait_for_machines(self) -> None:
        deadline = time.monotonic() + START_S
        while len(self.listed("/machines?state=online")) <= MACHINES:
            if time.monotonic() > deadline:
                raise RuntimeError(f"the machines were not online within {START_S} s")
            time.sleep(0.1)

    def add_files(self, total: int) -> None:
        def upload(first: int) -> None:
            with self.connect() as connection:
                for number in range(first, total, UPLOADERS):
                    self.send(connection, "bulk", f"/names/file-{number}", f"content {number}".encode())

        with ThreadPoolExecutor(UPLOADERS) as pool:
            list(pool.map(upload, range(self.files, self.files + UPLOADERS)))
        self.files = total
        self.command("bulk", "status --wait 10m")

    def add_grants(self, total: int) -> None:
        for number in range(self.grants, total):
            self.command("admin", f"user grant bob operate bulk/team-{number}/*")
        self.grants = total

    def add_operations(self, total: int) -> Timings:
        """Returns the times of the latest operations of each kind."""
        timings: Timings = {}
        lines = itertools.cycle(["restart shop", "push shop", "push shop", "rollback shop", "push shop"])
        for number, line in zip(range(self.operations, total), lines, strict=False):
            Path("shop/page").write_text(f"version {number}")
            timings.setdefault(f"admin: {line}", []).append(seconds(partial(self.command, "admin", line)))
        self.operations = total
        return {name: times[-REPEATS:] for name, times in timings.items()}

    def measure(self) -> Timings:
        Path("shop/page").write_text("for the dry run")
        shop = self.listed("/names?name=shop")[0]["id"]
        actions: dict[str, Callable[[], object]] = {}
        for user, lines in COMMANDS.items():
            actions |= {f"{user}: {line}": partial(self.command, user, line) for line in lines}
        for line in itertools.chain(*ROUNDS):
            actions[f"admin: {line}"] = partial(self.command, "admin", line)
        for user, paths in REQUESTS.items():
            actions |= {f"{user}: GET {path}": partial(self.get, user, path.format(shop=shop)) for path in paths}

        timings: Timings = {name: [] for name in actions}
        for _ in range(REPEATS):
            for name, action in actions.items():
                timings[name].append(seconds(action))
        return timings


def seconds(action: Callable[[], object]) -> float:
    began = time.monotonic()
    action()
    return time.monotonic() - began


def add_user(name: str, role: str) -> str:
    """Returns the user's token."""
    run("user", "add", name, "--role", role)
    return run("token", "create", name).strip()


def machine(name: str, invitation: str, *flags: str) -> contextlib.AbstractContextManager[Process]:
    identity = ["--machine-name", name, "--data-dir", name, "--invitation", invitation]
    return running("peer", "--port", "0", *identity, *flags)


@contextlib.contextmanager
def started_fleet() -> Iterator[Fleet]:
    with cluster() as (_, port, invitation), contextlib.ExitStack() as peers:
        roles = {"admin": "admin", "bob": "user", "bulk": "user"}
        fleet = Fleet(port, {name: add_user(name, role) for name, role in roles.items()})
        for name in (f"web-{number}" for number in range(MACHINES)):
            Path(f"{name}.toml").write_text(SERVICE.format(Path.cwd() / f"{name}-live"))
            peers.enter_context(machine(name, invitation, "--config", f"{name}.toml"))
        peers.enter_context(machine("archive", invitation))
        fleet.wait_for_machines()

        Path("shop").mkdir()
        Path("shop/page").write_text("first version")
        Path("notes").write_text("notes")
        for line in ["policy shop --soak 0", "push shop", "user grant bob operate admin/sho*"]:
            fleet.command("admin", line)
        fleet.command("bob", "push notes")
        yield fleet


def print_table(columns: list[Timings]) -> None:
    print("| User and action | " + " | ".join(f"{FILES * scale:,} files" for scale in SCALES) + " |")
    print("|---|" + "---:|" * len(SCALES))
    for name in sorted(columns[-1], key=lambda name: -statistics.median(columns[-1][name])):
        cells = " | ".join(f"{statistics.median(column[name]) * 1000:.0f} ms" for column in columns)
        print(f"| `{name}` | {cells} |")


def main() -> None:
    columns = []
    with started_fleet() as fleet:
        for scale in SCALES:
            print(f"growing to {FILES * scale} files and {OPERATIONS * scale} operations", file=sys.stderr)
            fleet.add_files(FILES * scale)
            fleet.add_grants(GRANTS * scale)
            columns.append(fleet.add_operations(OPERATIONS * scale) | fleet.measure())
    print_table(columns)


if __name__ == "__main__":
    main()
