"""Times a driver's deliveries, verifies the copies and computes the result fields."""

import os
import signal
import statistics
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from call_counts import count_calls
from driver import Driver
from grapevine_drivers import Cluster
from hosts import BenchmarkError, run

Fields = dict[str, float]

# libtorrent reports completion before its last writes, and a later round should start on idle peers.
PAUSE_S = 0.5
# Lets the daemons finish deferred work, such as pruning, and lets timestamps age until a cache can trust them.
RELEASE_PAUSE_S = 2.5
PRUNE_TIMEOUT_S = 30


def measure(driver: Driver, *, rounds: int, update: bool, unchanged: bool, mbit: float, timeout_s: int) -> Fields:
    """Returns the median of each field over the rounds. With `update`, an unmeasured delivery precedes them."""
    with time_limit("startup", timeout_s):
        driver.start()
    driver.record_idle_memory()
    if update:
        with time_limit("first delivery", timeout_s):
            driver.preload()
        pause(driver)
    results, server_disk_before = [], disk_bytes(driver.home(0))
    for number in range(rounds):
        if (update or number > 0) and not unchanged:
            driver.setup.payload.revise()
        if driver.setup.is_fresh:
            driver.check_out()
        results.append(deliver_update(driver, timeout_s) if update else deliver(driver, timeout_s))
    driver.record_peak_memory()

    fields = medians(results)
    if rounds > 1:
        times = [result["wall_s"] for result in results]
        fields |= {"min_wall_s": min(times), "max_wall_s": max(times)}
    size_bytes = driver.setup.payload.size_bytes()
    fields["payload_bytes"] = size_bytes
    if mbit and not update:
        fields["times_link_limit"] = fields["wall_s"] / (size_bytes * 8 / (mbit * 1e6))
    fields["disk_copies"] = disk_bytes(driver.home(1)) / size_bytes
    if isinstance(driver, Cluster):
        server_disk = disk_bytes(driver.home(0))
        fields["server_disk_copies"] = server_disk / size_bytes
        if update:
            fields["server_growth_percent"] = 100 * (server_disk - server_disk_before) / rounds / size_bytes
    for state, memory in (("idle", driver.idle_kib), ("peak", driver.peak_kib)):
        fields |= {f"{role}_{state}_mib": kib / 1024 for role, kib in memory.items()}
    return fields


def medians(results: list[Fields]) -> Fields:
    return {name: statistics.median(result[name] for result in results) for name in results[0]}


def deliver(driver: Driver, timeout_s: int) -> Fields:
    hosts, size_bytes = driver.hosts, driver.setup.payload.size_bytes()
    os.sync()
    io_before = driver.io_bytes()
    with ExitStack() as counters:
        counted = driver.observed_daemons() if driver.setup.counts_calls and isinstance(driver, Cluster) else {}
        counts = {role: counters.enter_context(count_calls(job.process.pid)) for role, job in counted.items()}
        with time_limit("delivery", timeout_s):
            traffic_before, cpu_before, start = hosts.traffic(), cpu_seconds(), time.monotonic()
            finished = driver.deliver()
            wall_s = time.monotonic() - start
            cpu_s, traffic = cpu_seconds() - cpu_before, hosts.traffic().since(traffic_before)
            driver.finish()
        pause(driver)
    io = {name: total - io_before.get(name, 0) for name, total in driver.io_bytes().items()}
    for host in hosts.receivers:
        # Payloads have no hidden files, but tools keep their state in some.
        run("diff", "--recursive", "--brief", "--exclude=.*", driver.source, driver.target(host))

    received = [traffic.received[host] for host in hosts.receivers]
    fields = {
        "wall_s": wall_s,
        "cpu_s": cpu_s,
        "source_copies": traffic.sent[hosts.source] / size_bytes,
        "server_copies": traffic.sent[0] / size_bytes,
        "copies_per_receiver": sum(traffic.sent) / size_bytes / len(received),
        "mean_received_bytes": round(statistics.mean(received)),
        "max_received_bytes": max(received),
        **io,
    }
    files = len(driver.setup.payload.files)
    for role, totals in counts.items():
        fields |= {f"{role}_{name}_per_file": total / files for name, total in totals.items()}
    if hosts.build_host:
        fields["uploaded_bytes"] = traffic.sent[hosts.source]
        fields["source_received_bytes"] = traffic.received[hosts.source]
    if traffic.entered:
        fields["zone_copies"] = max(traffic.entered) / size_bytes
    if finished:
        fields["median_host_s"] = statistics.median_low(finished) - start
    return fields


def deliver_update(driver: Driver, timeout_s: int) -> Fields:
    targets = [driver.target(host) for host in driver.hosts.receivers]
    before = {target: file_identities(target) for target in targets}
    fields = deliver(driver, timeout_s)
    return fields | {"rewritten_files": max(len(file_identities(target) - before[target]) for target in targets)}


def pause(driver: Driver) -> None:
    time.sleep(RELEASE_PAUSE_S if driver.hosts.build_host else PAUSE_S)


def disk_bytes(directory: Path) -> int:
    """Measures again while files vanish, because a peer may still be deleting an old release."""
    deadline = time.monotonic() + PRUNE_TIMEOUT_S
    while True:
        try:
            return int(run("du", "--summarize", "--block-size=1", directory).split()[0])
        except BenchmarkError:
            if time.monotonic() >= deadline:
                raise


def file_identities(directory: Path) -> set[tuple[Path, int, int]]:
    """Returns the path, inode and mtime of every file."""
    files = (Path(parent, name) for parent, _, names in os.walk(directory) for name in names)
    return {(file, (status := file.stat()).st_ino, status.st_mtime_ns) for file in files}


def cpu_seconds() -> float:
    """Returns the busy time of the whole machine, which includes the kernel's work on the traffic."""
    user, nice, system, _idle, _iowait, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


@contextmanager
def time_limit(phase: str, seconds: int) -> Iterator[None]:
    def expire(*_: object) -> None:
        raise BenchmarkError(f"{phase} timed out after {seconds} s")

    signal.signal(signal.SIGALRM, expire)
    signal.alarm(seconds)
    try:
        yield
    finally:
        signal.alarm(0)
