"""Drivers for the tools that Grapevine is compared with."""

import json
import re
import time
from pathlib import Path
from typing import ClassVar

from driver import SETTLE_S, Driver
from hosts import MAX_HOSTS, BenchmarkError, run


class Rsync(Driver):
    """All receivers pull from one rsync daemon at once, with fsync and without encryption."""

    delivers_revisions = True
    flags: ClassVar[tuple[str, ...]] = ("--archive", "--fsync")
    PORT = 873

    def start(self) -> None:
        config = self.setup.root / "rsyncd.conf"
        # With the default backlog of 5, simultaneous clients can lose a second to a retransmitted SYN.
        config.write_text(
            f"uid = 0\nuse chroot = no\nreverse lookup = no\nlisten backlog = {MAX_HOSTS}\n"
            f"log file = {self.setup.root}/rsyncd.log\n[source]\npath = {self.source}\n"
        )
        # Not registered as a daemon: it forks for each client, so its own memory is not informative.
        log = self.setup.root / "rsyncd.log"
        self.hosts.start(self.hosts.source, "rsync", "--daemon", "--no-detach", "--config", config, log=log)
        self.wait_for_port(self.hosts.source, self.PORT)

    def preload(self) -> None:
        # Much quicker than rsync with an fsync for each file.
        for host in self.hosts.receivers:
            run("cp", "--archive", self.source, self.target(host))

    def deliver(self) -> list[float]:
        url = f"rsync://{self.hosts.ip(self.hosts.source)}/source/"
        # A release replaces the previous one, so rsync must look for removed files too.
        flags = (*self.flags, "--delete") if self.hosts.build_host else self.flags
        return self.run_commands(
            "peer", {host: ["rsync", *flags, url, self.target(host)] for host in self.hosts.receivers}
        )


class CompressedRsync(Rsync):
    flags = (*Rsync.flags, "--compress")


class Libtorrent(Driver):
    """A tuned full mesh, without encryption or fsync. Hashing at the source is timed."""

    PORT = 6881
    # Debian's python3-libtorrent is installed for this interpreter only.
    PYTHON = "/usr/bin/python3"
    # A node rejects connections until it has added the torrent.
    CONNECT_DELAY_S = 0.05

    def start(self) -> None:
        node = Path(__file__).resolve().with_name("torrent_node.py")
        for host in self.hosts.all:
            self.start_daemon(host, self.PYTHON, node, self.hosts.ip(host), self.PORT, piped=True)
        for host in self.hosts.all:
            self._receive(host)

    def deliver(self) -> list[float]:
        torrent = self.setup.root / "source.torrent"
        self._send(self.hosts.source, "seed", torrent, self.source)
        self._receive(self.hosts.source)
        for host in self.hosts.receivers:
            self._send(host, "download", torrent, self.out(host))
        time.sleep(self.CONNECT_DELAY_S)
        for host in self.hosts.receivers:
            self._send(host, "connect", *map(self.hosts.ip, [self.hosts.source, *range(1, host)]))
        return [self._receive(host) for host in self.hosts.receivers]

    def _send(self, host: int, *command: str | Path) -> None:
        pipe = self.daemons[host].process.stdin
        assert pipe is not None
        try:
            print(json.dumps(command, default=str), file=pipe, flush=True)
        except BrokenPipeError:
            raise self.daemons[host].failure() from None

    def _receive(self, host: int) -> float:
        pipe = self.daemons[host].process.stdout
        assert pipe is not None
        if line := pipe.readline():
            return float(line)
        raise self.daemons[host].failure()


class Syncthing(Driver):
    """A full mesh with TLS and fsync, without discovery, relays or reporting. A scan request starts the delivery."""

    API_PORT = 8384
    API_KEY = "bench"
    OPTIONS: ClassVar[dict[str, str]] = {
        "listenAddress": "tcp://0.0.0.0:22000",
        "reconnectionIntervalS": "5",
        "globalAnnounceEnabled": "false",
        "localAnnounceEnabled": "false",
        "relaysEnabled": "false",
        "natEnabled": "false",
        "crashReportingEnabled": "false",
        "setLowPriority": "false",
        "urAccepted": "-1",
        "autoUpgradeIntervalH": "0",
    }

    def start(self) -> None:
        ids = [self._generate_identity(host) for host in self.hosts.all]
        for host in self.hosts.all:
            (self.out(host) / ".stfolder").mkdir()
            (self.data(host) / "config.xml").write_text(self._config(host, ids))
            # Without STMONITORED, the process would only supervise a child, and its memory would be reported instead.
            serve = ["env", "STMONITORED=yes", "syncthing", "serve", "--no-browser", "--no-restart"]
            self.start_daemon(host, *serve, "--home", self.data(host))
        for host in self.hosts.all:
            self.wait_for_port(host, self.API_PORT)
        self.wait_until(lambda: all(map(self._is_connected, self.hosts.all)), interval_s=1)
        time.sleep(SETTLE_S)

    def deliver(self) -> list[float]:
        run("cp", "--archive", "--link", self.source, self.out(0))
        self._request(0, "POST", "db/scan?folder=f")
        return self.wait_for_files()

    def _generate_identity(self, host: int) -> str:
        output = run("syncthing", "generate", "--home", self.data(host), "--no-default-folder")
        if match := re.search(r"Device ID: (\S+)", output):
            return match[1]
        raise BenchmarkError(f"`syncthing generate` printed no device ID: {output}")

    def _config(self, host: int, ids: list[str]) -> str:
        members = "".join(f'<device id="{device}"/>' for device in ids)
        devices = "".join(
            f'<device id="{device}"><address>tcp://{self.hosts.ip(other)}:22000</address></device>'
            for other, device in enumerate(ids)
        )
        options = "".join(f"<{name}>{value}</{name}>" for name, value in self.OPTIONS.items())
        return (
            '<configuration version="36">'
            f'<folder id="f" path="{self.out(host)}" fsWatcherEnabled="false">{members}</folder>{devices}'
            f'<gui enabled="true"><address>127.0.0.1:{self.API_PORT}</address><apikey>{self.API_KEY}</apikey></gui>'
            f"<options>{options}</options></configuration>"
        )

    def _is_connected(self, host: int) -> bool:
        connections = json.loads(self._request(host, "GET", "system/connections"))["connections"]
        connected: int = sum(connection["connected"] for connection in connections.values())
        return connected == len(self.hosts.receivers)

    def _request(self, host: int, method: str, path: str) -> str:
        url = f"http://127.0.0.1:{self.API_PORT}/rest/{path}"
        return self.hosts.run(host, "curl", "-fsS", "-X", method, "-H", f"X-API-Key: {self.API_KEY}", url)
