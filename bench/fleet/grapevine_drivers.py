"""Drivers for Grapevine: a TLS cluster with the server on host 0 and one peer on each receiver."""

import json
import random
import re
import threading
import time
from abc import abstractmethod
from collections.abc import Sequence
from pathlib import Path
from typing import ClassVar

from driver import SETTLE_S, Driver, Setup
from hosts import Argument, BenchmarkError

API_PORT = 8000
PEER_PORT = 9001
API = f"http://127.0.0.1:{API_PORT}"
USER = "u"
NAME = "source"
READERS = "role=db"
PARALLEL_UPLOADS = 16


class Cluster(Driver):
    # Flags of the receivers' invitations.
    receiver_terms: ClassVar[Sequence[str]] = ()

    def __init__(self, setup: Setup) -> None:
        super().__init__(setup)
        self.client_flags = ["--user", USER]

    @abstractmethod
    def peer_flags(self, host: int) -> list[Argument]:
        """Returns the flags that make a peer write the payload to its target."""

    @abstractmethod
    def idle_client(self) -> list[Argument]:
        """Returns a client command that makes one request and transfers no payload."""

    def start(self) -> None:
        binary, data = self.setup.binary, ("--data-dir", self.data(0))
        self.hosts.run(0, binary, "cluster", "init", "bench", *data)
        if self.hosts.build_host:
            self._create_account()
        listen = ["--host", "0.0.0.0", "--tls-self-signed"] if self.hosts.build_host else ["--peer-host", "0.0.0.0"]
        self.start_daemon(0, binary, "serve", "--peers", self.setup.local_peers, *listen, *data)
        self.wait_for_port(0, API_PORT)
        self.wait_for_port(0, PEER_PORT)
        # Machines that start together tend to become neighbours.
        for host in random.Random(1).sample(self._first_peers(), len(self._first_peers())):
            self._enrol(host)
            self._start_peer(host)
        self.wait_until(self._all_online)
        time.sleep(SETTLE_S)
        self.run_commands("client", {self.hosts.source: self.idle_client()})
        self.idle_kib["client"] = self.peak_kib.pop("client")

    def _first_peers(self) -> list[int]:
        return [*self.hosts.receivers, *self.hosts.others]

    def _wants_payload(self, host: int) -> bool:
        return host in self.hosts.receivers

    def _create_account(self) -> None:
        """A server that other hosts can reach authenticates its clients."""
        binary, data = self.setup.binary, ("--data-dir", self.data(0))
        self.hosts.run(0, binary, "user", "add", USER, "--role", "admin", *data)
        output = self.hosts.run(0, binary, "token", "create", USER, *data)
        token = re.search(r"^\S+$", output, re.MULTILINE)
        if token is None:
            raise BenchmarkError(f"`token create` printed no token: {output}")
        url = f"https://{self.hosts.ip(0)}:{API_PORT}"
        self.client_flags = ["--url", url, "--token", token[0], "--ca-file", str(self.data(0) / "tls-ca.crt")]

    def _enrol(self, host: int) -> None:
        binary = self.setup.binary
        terms = self.receiver_terms if self._wants_payload(host) else []
        address = f"{self.hosts.ip(0)}:{PEER_PORT}"
        invite = ["cluster", "invite", "--address", address, *terms]
        output = self.hosts.run(0, binary, *invite, "--data-dir", self.data(0))
        invitation = re.search(r"gv1\.\S+", output)
        if invitation is None:
            raise BenchmarkError(f"`cluster invite` printed no invitation: {output}")
        self.hosts.run(host, binary, "cluster", "join", invitation[0], "--data-dir", self.data(host))

    def _start_peer(self, host: int, *extra: Argument) -> None:
        other: list[Argument] = ["--deploy", f"{USER}/other={self.out(host) / 'other'}"]
        flags = self.peer_flags(host) if self._wants_payload(host) else other
        if zone := self.hosts.zone_of.get(host):
            flags += ["--zone", f"z{zone}"]
        identity: list[Argument] = ["--host", "0.0.0.0", "--port", PEER_PORT, "--machine-name", f"h{host}"]
        self.start_daemon(host, self.setup.binary, "peer", *identity, "--data-dir", self.data(host), *flags, *extra)

    def _all_online(self) -> bool:
        machines = json.loads(self.hosts.run(0, self.setup.binary, "machines", "--json", *self.client_flags))
        online = sum(machine["state"] == "online" for machine in machines)
        return online == len(machines) >= len(self._first_peers()) + self.setup.local_peers


class Export(Cluster):
    """curl uploads each file, and the peers export them."""

    def peer_flags(self, host: int) -> list[Argument]:
        return ["--export", self.out(host)]

    def idle_client(self) -> list[Argument]:
        return ["curl", "--silent", "--fail", f"{API}/ready"]

    def target(self, host: int) -> Path:
        return self.out(host) / USER

    def deliver(self) -> list[float]:
        request = f'url={API}/files\nheader="X-User-Id: {USER}"\nfail\nform="uploaded=@{{}}"\n'
        config = self.setup.root / "uploads.curl"
        config.write_text("next\n".join(request.format(file) for file in self.setup.payload.files))
        parallel: list[Argument] = ["--parallel", "--parallel-immediate", "--parallel-max", PARALLEL_UPLOADS]
        self.run_commands("client", {0: ["curl", "--no-progress-meter", "--fail-early", *parallel, "--config", config]})
        return self.wait_for_files()


class LinkedExport(Export):
    """The peers export hard links instead of copies."""

    def peer_flags(self, host: int) -> list[Argument]:
        return [*super().peer_flags(host), "--export-links"]


class Push(Cluster):
    """`grapevine push --wait` publishes the payload, and the peers deploy it."""

    delivers_revisions = True
    push_flags: ClassVar[Sequence[str]] = ()

    def peer_flags(self, host: int) -> list[Argument]:
        path = self.target(host) / self._published().relative_to(self.source)
        path.parent.mkdir(exist_ok=True)
        return ["--deploy", f"{USER}/{NAME}={path}"]

    def idle_client(self) -> list[Argument]:
        return [self.setup.binary, "ls", *self.client_flags]

    def deliver(self) -> list[float]:
        flags = ["--name", NAME, *self.client_flags, *self.push_flags, "--wait", "5m"]
        self.run_commands("client", {self.hosts.source: [self.setup.binary, "push", self._published(), *flags]})
        return []

    def _published(self) -> Path:
        """A single file at the top of the payload is published as a file, without its directory."""
        files = self.setup.payload.files
        return files[0] if len(files) == 1 and files[0].parent == self.source else self.source


class LinkedPush(Push):
    """The deployments have `hard-links = true`."""

    def peer_flags(self, host: int) -> list[Argument]:
        name, _, path = str(super().peer_flags(host)[-1]).partition("=")
        return ["--deploy", f"{{ name = {json.dumps(name)}, path = {json.dumps(path)}, hard-links = true }}"]


class Upload(Push):
    """Only the hop from the client to the server is timed. The receivers start afterwards."""

    delivers_revisions = False

    def start(self) -> None:
        super().start()
        for host in self.hosts.receivers:
            peer = self.daemons.pop(host).process
            peer.terminate()
            peer.wait()

    def deliver(self) -> list[float]:
        self._upload()
        return []

    def finish(self) -> None:
        self._download()

    def _upload(self) -> None:
        flags = ["--name", NAME, *self.client_flags, "--detach"]
        push: list[Argument] = [self.setup.binary, "push", self._published(), *flags]
        self.run_commands("client", {self.hosts.source: push})

    def _download(self) -> list[float]:
        for host in self.hosts.receivers:
            self._start_peer(host)
        return self.wait_for_files()


class Download(Upload):
    """Only the hop from the server to the receivers is timed, from their start."""

    def start(self) -> None:
        super().start()
        self._upload()

    def deliver(self) -> list[float]:
        return self._download()

    def finish(self) -> None:
        pass


class Rollback(Push):
    """The payload is the previous release, and the receivers may download only 10 Mbit/s."""

    delivers_revisions = False
    POLL_S = 0.005

    def start(self) -> None:
        super().start()
        super().deliver()
        other = self.setup.root / "other"
        other.write_text("the release to undo")
        push: list[Argument] = [self.setup.binary, "push", other, "--name", NAME, *self.client_flags, "--wait", "5m"]
        self.hosts.run(self.hosts.source, *push)
        for host in self.hosts.receivers:
            peer = self.daemons.pop(host).process
            peer.terminate()
            peer.wait()
            self._start_peer(host, "--download-limit", "1250000")
        self.wait_until(self._all_online)
        time.sleep(SETTLE_S)

    def deliver(self) -> list[float]:
        """Returns when each symlink moved. The command also waits until the peers can serve the version."""
        links = [self.target(host) / self._published().relative_to(self.source) for host in self.hosts.receivers]
        undone = {link: link.readlink() for link in links}
        finished: list[float] = []

        def watch() -> None:
            for link, release in undone.items():
                while link.readlink() == release:
                    time.sleep(self.POLL_S)
                finished.append(time.monotonic())

        watcher = threading.Thread(target=watch, daemon=True)
        watcher.start()
        rollback: list[Argument] = [self.setup.binary, "rollback", NAME, *self.client_flags, "--wait", "5m"]
        self.run_commands("client", {self.hosts.source: rollback})
        watcher.join()
        return finished


class LinkedRollback(Rollback, LinkedPush):
    """The same with `hard-links = true`."""


class ConfidentialPush(Push):
    """Only the receivers may read the name."""

    receiver_terms = ("--label", READERS)
    push_flags = ("--readers", READERS)


class Newcomers(Push):
    """The receivers first start while the server is down, and two of the other machines have the payload."""

    delivers_revisions = False
    HOLDERS = 2

    def start(self) -> None:
        super().start()
        super().deliver()
        for host in self.hosts.receivers:
            self._enrol(host)
        server = self.daemons.pop(0).process
        server.kill()
        server.wait()
        # Its neighbours replace their links, which nothing can report without a server.
        time.sleep(SETTLE_S)

    def deliver(self) -> list[float]:
        contacts = random.Random(1)
        for host in self.hosts.receivers:
            contact = contacts.choice(self.hosts.others[self.HOLDERS :])
            self._start_peer(host, "--peer", f"{self.hosts.ip(contact)}:{PEER_PORT}")
        return self.wait_for_files()

    def _first_peers(self) -> list[int]:
        return [*self.hosts.others]

    def _wants_payload(self, host: int) -> bool:
        return host in self.hosts.receivers or host in self.hosts.others[: self.HOLDERS]
