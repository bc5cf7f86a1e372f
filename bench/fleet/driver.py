"""The interface between the benchmark and a tool, and the process handling that all tools share."""

import os
import re
import select
import shutil
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar

from hosts import Argument, BenchmarkError, Hosts, Process
from payloads import Payload

# Time for connections to form after every daemon is reported as online.
SETTLE_S = 2


@dataclass(frozen=True)
class Setup:
    hosts: Hosts
    payload: Payload
    root: Path
    binary: Path
    local_peers: int
    # Whether each delivery starts from a new copy of the source, without a cache.
    is_fresh: bool = False
    # Whether to count the system calls and context switches of the server and the first receiver.
    counts_calls: bool = False


@dataclass(frozen=True)
class Job:
    """A process and its log."""

    process: Process
    log: Path

    def failure(self) -> BenchmarkError:
        output = self.log.read_text(errors="replace").strip()[-1000:]
        return BenchmarkError(f"{self.log.stem} exited with status {self.process.wait()}: {output}")

    def memory_kib(self, field: str) -> int:
        """Reads a field such as VmHWM from the status of a running process."""
        if self.process.poll() is None:
            status = Path(f"/proc/{self.process.pid}/status").read_text()
            if match := re.search(rf"^{field}:\s*(\d+) kB", status, re.MULTILINE):
                return int(match[1])
        raise self.failure()

    def io_bytes(self, role: str) -> dict[str, int]:
        """Reads the I/O totals of a process and of the children it has reaped. They last until it is reaped itself."""
        if self.process.returncode is not None:
            raise self.failure()
        counters = dict(line.split(": ") for line in Path(f"/proc/{self.process.pid}/io").read_text().splitlines())
        return {f"{role}_read_bytes": int(counters["rchar"]), f"{role}_written_bytes": int(counters["wchar"])}


class Driver(ABC):
    """Runs one tool. Its methods block without a time limit; the caller sets one."""

    # Whether `deliver` can follow an earlier delivery.
    delivers_revisions: ClassVar[bool] = False

    def __init__(self, setup: Setup) -> None:
        self.setup = setup
        self.hosts = setup.hosts
        self.source = setup.payload.directory
        self.daemons: dict[int, Job] = {}
        # Keyed by role: server, peer or client.
        self.idle_kib: dict[str, int] = {}
        self.peak_kib: dict[str, int] = {}
        self._command_io: Counter[str] = Counter()
        # Grapevine's client keeps a cache, which must not outlive the run.
        self.client_env = {"HOME": str(setup.root / "client"), "XDG_CACHE_HOME": str(setup.root / "client/.cache")}
        for host in self.hosts.all:
            self.out(host).mkdir(parents=True)

    @abstractmethod
    def start(self) -> None:
        """Starts the daemons and returns when they are ready."""

    @abstractmethod
    def deliver(self) -> list[float]:
        """Returns when every receiver has the payload, with each one's monotonic finish time if that is known."""

    def finish(self) -> None:  # noqa: B027 (most tools have nothing left to do)
        """Completes a delivery of which `deliver` has timed only a part."""

    def preload(self) -> None:
        """Gives every receiver the payload before an update. This is not timed."""
        self.deliver()

    def check_out(self) -> None:
        """Gives the source new inodes and times and empties the client's cache, as on a new CI runner."""
        old = self.source.rename(self.setup.root / "old-source")
        shutil.copytree(old, self.source, copy_function=shutil.copy)
        shutil.rmtree(old)
        shutil.rmtree(self.client_env["HOME"], ignore_errors=True)

    def home(self, host: int) -> Path:
        """Returns the directory that holds everything the host stores."""
        return self.setup.root / f"h{host}"

    def data(self, host: int) -> Path:
        return self.home(host) / "data"

    def out(self, host: int) -> Path:
        return self.home(host) / "out"

    def target(self, host: int) -> Path:
        """Returns the directory that must equal the source after a delivery."""
        return self.out(host) / self.source.name

    def record_idle_memory(self) -> None:
        self._record_memory(self.idle_kib, "VmRSS")

    def record_peak_memory(self) -> None:
        self._record_memory(self.peak_kib, "VmHWM")

    def io_bytes(self) -> dict[str, int]:
        """Returns the bytes that the client, the server and the first receiver have read and written so far."""
        totals = dict(self._command_io)
        for role, job in self.observed_daemons().items():
            totals |= job.io_bytes(role)
        return totals

    def observed_daemons(self) -> dict[str, Job]:
        """Returns the server and the first receiver by their roles, as far as they are running."""
        return {role: self.daemons[host] for host, role in enumerate(("server", "peer")) if host in self.daemons}

    def start_daemon(self, host: int, *command: Argument, piped: bool = False) -> None:
        log = self.setup.root / f"daemon-{host}.log"
        self.daemons[host] = Job(self.hosts.start(host, *command, log=log, piped=piped), log)

    def run_commands(self, role: str, commands: dict[int, Sequence[Argument]]) -> list[float]:
        """Runs one command per host in parallel, records their peak memory and returns their monotonic exit times."""
        jobs: dict[int, Job] = {}
        exited: list[float] = []
        try:
            for host, command in commands.items():
                log = self.setup.root / f"{role}-{host}.log"
                # VmHWM disappears when a process exits, and the rusage of our own child would include this interpreter.
                measured = ["time", "--format=%M", f"--output={log.with_suffix('.kib')}", *command]
                process = self.hosts.start(host, *measured, log=log, env=self.client_env)
                jobs[os.pidfd_open(process.pid)] = Job(process, log)
            first = next(iter(jobs.values()))
            while jobs:
                ready, _, _ = select.select(jobs, [], [])
                exited += [time.monotonic()] * len(ready)
                for descriptor in ready:
                    job = jobs.pop(descriptor)
                    os.close(descriptor)
                    if job is first:
                        self._command_io.update(job.io_bytes(role))
                    if job.process.wait() != 0:
                        raise job.failure()
                    peak = int(job.log.with_suffix(".kib").read_text())
                    self.peak_kib[role] = max(self.peak_kib.get(role, 0), peak)
        finally:
            for descriptor in jobs:
                os.close(descriptor)
        return exited

    def wait_until(self, condition: Callable[[], bool], interval_s: float = 0.1) -> None:
        """Polls `condition`, and fails if a daemon exits first."""
        while not condition():
            for job in self.daemons.values():
                if job.process.poll() is not None:
                    raise job.failure()
            time.sleep(interval_s)

    def wait_for_port(self, host: int, port: int) -> None:
        self.wait_until(lambda: bool(self.hosts.run(host, "ss", "-Hltn", f"sport = :{port}")))

    def wait_for_files(self) -> list[float]:
        """Waits for a tool that renames complete files into place. Returns each receiver's monotonic finish time."""
        names = [file.relative_to(self.source) for file in self.setup.payload.files]
        missing = {self.target(host): names.copy() for host in self.hosts.receivers}
        finished: list[float] = []

        def is_complete() -> bool:
            for target, files in list(missing.items()):
                while files and (target / files[-1]).exists():
                    files.pop()
                if not files:
                    del missing[target]
                    finished.append(time.monotonic())
            return not missing

        self.wait_until(is_complete, interval_s=0.01)
        return finished

    def _record_memory(self, kib: dict[str, int], field: str) -> None:
        for host, job in self.daemons.items():
            role = "peer" if host in self.hosts.receivers or host in self.hosts.others else "server"
            kib[role] = max(kib.get(role, 0), job.memory_kib(field))
