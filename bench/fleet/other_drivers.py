"""Drivers for the tools that Grapevine is compared with."""

import json
import re
import shlex
import shutil
import sys
import time
from pathlib import Path
from typing import ClassVar

from driver import SETTLE_S, Driver, Setup
from hosts import MAX_HOSTS, Argument, BenchmarkError, run


class Rsync(Driver):
    """All receivers pull from one rsync daemon at once, without encryption. Each then syncs its file system."""

    delivers_revisions = True
    flags: ClassVar[tuple[str, ...]] = ("--archive",)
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
        for host in self.hosts.receivers:
            run("cp", "--archive", self.source, self.target(host))

    def deliver(self) -> list[float]:
        url = f"rsync://{self.hosts.ip(self.hosts.source)}/source/"
        # A release replaces the previous one, so rsync must look for removed files too.
        flags = (*self.flags, "--delete") if self.hosts.build_host else self.flags
        pull = ["sh", "-c", f'rsync {shlex.join(flags)} {url} "$0" && sync -f "$0"']
        return self.run_commands("peer", {host: [*pull, self.target(host)] for host in self.hosts.receivers})


class CompressedRsync(Rsync):
    flags = (*Rsync.flags, "--compress")


class SshRsync(Driver):
    """The source sends a new release to all receivers at once over SSH. Each syncs it, and swaps its symlink."""

    delivers_revisions = True
    flags: ClassVar[tuple[str, ...]] = Rsync.flags
    PORT = 22
    # Runs in place of the remote rsync, so that the swap needs no second connection.
    SWAP = (
        'cd "$1" && release=$2 && shift 2 && rsync "$@" && sync -f . && '
        'ln -s "$release" next && mv -T next source && sync .\n'
    )

    def __init__(self, setup: Setup) -> None:
        super().__init__(setup)
        self._releases = 0
        self._key = setup.root / "key"
        self._swap = setup.root / "swap.sh"

    def start(self) -> None:
        self._swap.write_text(self.SWAP)
        run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self._key)
        config = self.setup.root / "sshd.conf"
        config.write_text(
            f"HostKey {self._key}\nAuthorizedKeysFile {self._key}.pub\nStrictModes no\nPidFile none\n"
            "UsePAM yes\nPasswordAuthentication no\nKbdInteractiveAuthentication no\nSetEnv HOME=/nonexistent\n"
        )
        Path("/run/sshd").mkdir(exist_ok=True)
        sshd = shutil.which("sshd") or "/usr/sbin/sshd"
        for host in self.hosts.receivers:
            self.hosts.start(host, sshd, "-D", "-e", "-f", config, log=self.setup.root / f"sshd-{host}.log")
            self.wait_for_port(host, self.PORT)

    def preload(self) -> None:
        for host in self.hosts.receivers:
            run("cp", "--archive", self.source, self.out(host) / "first")
            self.target(host).symlink_to("first")

    def deliver(self) -> list[float]:
        self._releases += 1
        commands = "\n".join(shlex.join(self._command(host)) for host in self.hosts.receivers)
        script = self.setup.root / "commands"
        script.write_text(commands)
        parallel = ["xargs", "--max-procs=0", "--max-args=1", "--delimiter=\\n", f"--arg-file={script}", "sh", "-c"]
        self.run_commands("client", {self.hosts.source: parallel})
        return []

    def _command(self, host: int) -> list[str]:
        options = ["StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null", "LogLevel=ERROR", "BatchMode=yes"]
        ssh = [
            "ssh",
            "-F",
            "none",
            "-i",
            str(self._key),
            "-c",
            "aes128-gcm@openssh.com",
            *(f"-o{it}" for it in options),
        ]
        release = f"release-{self._releases}"
        remote = shlex.join(["sh", str(self._swap), str(self.out(host)), release])
        flags = [*self.flags, f"--rsh={shlex.join(ssh)}", f"--rsync-path={remote}"]
        if self.target(host).exists():
            flags.append(f"--link-dest={self.target(host).resolve()}")
        if self.setup.is_fresh:
            # Otherwise no file of a new checkout equals the previous release's.
            flags += ["--checksum", "--no-times"]
        return ["rsync", *flags, f"{self.source}/", f"root@{self.hosts.ip(host)}:{release}/"]


class CompressedSshRsync(SshRsync):
    flags = CompressedRsync.flags


class Tcp(Driver):
    """The source sends one file over bare TCP, without encryption or a sync. No tool can beat it on a link."""

    PORT = 7000
    CONNECTIONS = 1
    COPY = Path(__file__).resolve().with_name("tcp_copy.py")

    def start(self) -> None:
        if len(self.setup.payload.files) != 1 or len(self.hosts.receivers) != 1:
            raise BenchmarkError("a bare TCP copy needs one file and one receiver")
        [self._file] = self.setup.payload.files
        [self._receiver] = self.hosts.receivers
        copy = self.target(self._receiver) / self._file.relative_to(self.source)
        copy.parent.mkdir(parents=True)
        self.start_daemon(self._receiver, sys.executable, self.COPY, "receive", copy, self.PORT)
        self.wait_for_port(self._receiver, self.PORT)

    def deliver(self) -> list[float]:
        send: list[Argument] = [sys.executable, self.COPY, "send", self._file, self.PORT]
        self.run_commands("client", {self.hosts.source: [*send, self.hosts.ip(self._receiver), self.CONNECTIONS]})
        return []


class ParallelTcp(Tcp):
    CONNECTIONS = 4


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
        ids = {host: self._generate_identity(host) for host in (self.hosts.source, *self.hosts.receivers)}
        for host in ids:
            (self.out(host) / ".stfolder").mkdir()
            (self.data(host) / "config.xml").write_text(self._config(host, ids))
            # Without STMONITORED, the process would only supervise a child, and its memory would be reported instead.
            serve = ["env", "STMONITORED=yes", "syncthing", "serve", "--no-browser", "--no-restart"]
            self.start_daemon(host, *serve, "--home", self.data(host))
        for host in ids:
            self.wait_for_port(host, self.API_PORT)
        self.wait_until(lambda: all(map(self._is_connected, ids)), interval_s=1)
        time.sleep(SETTLE_S)

    def deliver(self) -> list[float]:
        run("cp", "--archive", "--link", self.source, self.out(self.hosts.source))
        self._request(self.hosts.source, "POST", "db/scan?folder=f")
        return self.wait_for_files()

    def _generate_identity(self, host: int) -> str:
        output = run("syncthing", "generate", "--home", self.data(host), "--no-default-folder")
        if match := re.search(r"Device ID: (\S+)", output):
            return match[1]
        raise BenchmarkError(f"`syncthing generate` printed no device ID: {output}")

    def _config(self, host: int, ids: dict[int, str]) -> str:
        members = "".join(f'<device id="{device}"/>' for device in ids.values())
        devices = "".join(
            f'<device id="{device}"><address>tcp://{self.hosts.ip(other)}:22000</address></device>'
            for other, device in ids.items()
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
