"""Test hosts: network namespaces on a private bridge, with shaped links, and the processes that run on them."""

import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from delay_line import DelayLine

Argument = str | int | Path
Process = subprocess.Popen[str]

MAX_HOSTS = 254
STOP_TIMEOUT_S = 20
# Holds the network namespace that the benchmark was started in.
OUTER_NAMESPACE = "FLEET_OUTER_NAMESPACE"
# Proxy settings and GRAPEVINE_* variables would change what is measured, so no process inherits them.
ENVIRONMENT = {"PATH": f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin", "HOME": "/nonexistent"} | {
    name: value for name, value in os.environ.items() if name == "RUST_LOG"
}


class BenchmarkError(Exception):
    """A measurement could not be taken."""


def run(*command: Argument) -> str:
    """Runs a command to completion and returns its standard output and standard error."""
    arguments = [str(argument) for argument in command]
    try:
        result = subprocess.run(
            arguments,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=ENVIRONMENT,
            text=True,
            check=False,
        )
    except OSError as error:
        raise BenchmarkError(f"failed to run {arguments[0]}: {error.strerror}") from error
    if result.returncode != 0:
        output = result.stdout.strip()[-1000:]
        raise BenchmarkError(f"`{' '.join(arguments)}` exited with status {result.returncode}: {output}")
    return result.stdout


def isolate() -> None:
    """Re-executes the program in new network and mount namespaces, so that no packet can leave the machine."""
    current = str(Path("/proc/self/ns/net").readlink())
    if os.environ.get(OUTER_NAMESPACE, current) == current:
        if os.geteuid() != 0:
            raise BenchmarkError("creating network namespaces requires root")
        command = ["unshare", "--net", "--mount", sys.executable, *sys.orig_argv[1:]]
        os.execvpe(command[0], command, os.environ | {OUTER_NAMESPACE: current})
    Path("/run/netns").mkdir(exist_ok=True)
    run("mount", "-t", "tmpfs", "none", "/run/netns")


@dataclass(frozen=True)
class Traffic:
    """Bytes that each host has sent and received, and that have entered each zone, including packet headers."""

    sent: list[int]
    received: list[int]
    entered: list[int]

    def since(self, earlier: "Traffic") -> "Traffic":
        return Traffic(
            [now - then for now, then in zip(self.sent, earlier.sent, strict=True)],
            [now - then for now, then in zip(self.received, earlier.received, strict=True)],
            [now - then for now, then in zip(self.entered, earlier.entered, strict=True)],
        )


class Hosts:
    """Host 0 runs the server. It is also the source, unless `build_host` makes the last host the source.

    `mbit[i]` limits host i in both directions; 0 means unlimited. With `zones`, the peers are spread over that many
    further bridges, each behind a link of `wan_mbit`. Call `isolate` first.
    """

    def __init__(
        self,
        mbit: Sequence[float],
        rtt_ms: float,
        *,
        build_host: bool = False,
        others: int = 0,
        zones: int = 0,
        wan_mbit: float = 0,
    ) -> None:
        self.all = range(len(mbit))
        self.build_host = build_host
        self.source = self.all[-1] if build_host else 0
        peers = self.all[1:-1] if build_host else self.all[1:]
        self.receivers = peers[: len(peers) - others]
        # Machines that do not want the payload.
        self.others = peers[len(peers) - others :]
        self._processes: list[Process] = []
        run("ip", "link", "add", "br0", "up", "type", "bridge")
        self._zones = range(1, zones + 1)
        self.zone_of = {host: self._zones[host % zones] for host in peers if zones}
        for zone in self._zones:
            self._add_zone(zone, wan_mbit)
        # A round trip leaves the bridge twice.
        delay_line = DelayLine(rtt_ms / 2 / 1000) if rtt_ms else None
        for host, rate in enumerate(mbit):
            self._connect(host, delay_line)
            if rate:
                self._limit(host, rate)
        if delay_line:
            delay_line.start()

    @staticmethod
    def ip(host: int) -> str:
        return f"10.77.0.{host + 1}"

    def run(self, host: int, *command: Argument) -> str:
        return run(*self._enter(host), *command)

    def start(
        self, host: int, *command: Argument, log: Path, piped: bool = False, env: Mapping[str, str] | None = None
    ) -> Process:
        """Starts a process that `stop` ends. Its output goes to `log`, unless `piped` connects stdin and stdout."""
        with log.open("a") as output:
            process = subprocess.Popen(
                [*self._enter(host), *map(str, command)],
                stdin=subprocess.PIPE if piped else subprocess.DEVNULL,
                stdout=subprocess.PIPE if piped else output,
                stderr=output,
                env={**ENVIRONMENT, **(env or {})},
                text=True,
                start_new_session=True,
            )
        self._processes.append(process)
        return process

    def stop(self) -> None:
        """Ends every started process and its children."""
        running = [process for process in self._processes if process.poll() is None]
        self._processes.clear()
        for process in running:
            os.killpg(process.pid, signal.SIGTERM)
        for process in running:
            with suppress(subprocess.TimeoutExpired):
                process.wait(STOP_TIMEOUT_S)
            # rsync's children outlive their parent.
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def set_tcp_buffers(self, mib: int) -> None:
        """Raises the limit to which every host's TCP buffers can grow."""
        for host in self.all:
            for setting in ("tcp_rmem", "tcp_wmem"):
                self.run(host, "sh", "-c", f"echo 4096 131072 {mib << 20} > /proc/sys/net/ipv4/{setting}")

    def traffic(self) -> Traffic:
        rows = (line.split(":") for line in Path("/proc/net/dev").read_text().splitlines() if ":" in line)
        counters = {name.strip(): values.split() for name, values in rows}
        # These are the bridge's ends of the links, which receive what the hosts send.
        ports = [counters[f"v{host}"] for host in self.all]
        return Traffic(
            sent=[int(port[0]) for port in ports],
            received=[int(port[8]) for port in ports],
            entered=[int(counters[f"w{zone}"][8]) for zone in self._zones],
        )

    @staticmethod
    def _enter(host: int) -> list[str]:
        # `ip netns exec` also remounts /sys, which would count towards the time of short commands.
        return ["nsenter", f"--net=/run/netns/h{host}"]

    def _connect(self, host: int, delay_line: DelayLine | None) -> None:
        namespace, port = f"h{host}", f"v{host}"
        run("ip", "netns", "add", namespace)
        if delay_line:
            try:
                delay_line.add_link(port, "eth0")
            except OSError as error:
                raise BenchmarkError(f"failed to create a TAP device for --rtt: {error.strerror}") from error
            run("ip", "link", "set", "eth0", "netns", namespace)
            # On long paths, TCP sends two segments per frame by default, and the delay line would need a whole CPU.
            self.run(host, "sh", "-c", "echo 16 > /proc/sys/net/ipv4/tcp_min_tso_segs")
        else:
            run("ip", "link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", namespace)
        run("ip", "link", "set", port, "master", f"br{self.zone_of.get(host, 0)}", "up")
        run("ip", "-n", namespace, "address", "add", f"{self.ip(host)}/24", "dev", "eth0")
        run("ip", "-n", namespace, "link", "set", "eth0", "up")
        run("ip", "-n", namespace, "link", "set", "lo", "up")
        # Most kernels default to CUBIC. Under BBR, a long link mostly measures the delay line's jitter.
        run("ip", "-n", namespace, "route", "change", "10.77.0.0/24", "dev", "eth0", "congctl", "cubic")

    @staticmethod
    def _add_zone(zone: int, mbit: float) -> None:
        run("ip", "link", "add", f"br{zone}", "up", "type", "bridge")
        run("ip", "link", "add", f"w{zone}", "type", "veth", "peer", "name", f"x{zone}")
        for port, bridge in ((f"w{zone}", "br0"), (f"x{zone}", f"br{zone}")):
            run("ip", "link", "set", port, "master", bridge, "up")
            if mbit:
                run(*limit_command(port, mbit))

    def _limit(self, host: int, mbit: float) -> None:
        run(*limit_command(f"v{host}", mbit))
        self.run(host, *limit_command("eth0", mbit))


def limit_command(device: str, mbit: float) -> list[str]:
    return [
        "tc",
        "qdisc",
        "add",
        "dev",
        device,
        "root",
        "tbf",
        "rate",
        f"{mbit}mbit",
        "burst",
        "128k",
        "latency",
        "50ms",
    ]
