#!/usr/bin/env python3
"""Measure the time from files on the source's disk to identical plain files on every receiver.

Prints one JSON object per tool, and exits with status 1 if a measurement failed.
"""

import argparse
import json
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from driver import Driver, Setup
from grapevine_drivers import (
    Cluster,
    ConfidentialPush,
    Download,
    Export,
    LinkedExport,
    LinkedPush,
    LinkedRollback,
    Newcomers,
    Push,
    Rollback,
    Upload,
)
from hosts import MAX_HOSTS, BenchmarkError, Hosts, isolate
from measure import Fields, measure
from other_drivers import CompressedRsync, CompressedSshRsync, Libtorrent, ParallelTcp, Rsync, SshRsync, Syncthing, Tcp
from payloads import PUBLISHED, Bundles, Flat, Payload, Published, Release, Replaced, Stamped, Weights, install

DRIVERS: dict[str, type[Driver]] = {
    "grapevine": Export,
    "grapevine_links": LinkedExport,
    "push": Push,
    "push_links": LinkedPush,
    "upload": Upload,
    "download": Download,
    "rollback": Rollback,
    "rollback_links": LinkedRollback,
    "push_readers": ConfidentialPush,
    "newcomers": Newcomers,
    "rsync": Rsync,
    "rsync_z": CompressedRsync,
    "rsync_ssh": SshRsync,
    "rsync_ssh_z": CompressedSshRsync,
    "libtorrent": Libtorrent,
    "syncthing": Syncthing,
    "tcp": Tcp,
    "tcp_4": ParallelTcp,
}
REPOSITORY = Path(__file__).resolve().parents[2]
TARGET = REPOSITORY / os.environ.get("CARGO_TARGET_DIR", "target")
DEFAULT_BINARY = TARGET / "release/grapevine"
PUBLISHED_CACHE = TARGET / "bench-releases"
GENERATED: dict[str, Callable[[Path, int], Payload]] = {
    "bundles": Bundles,
    "replaced": Replaced,
    "stamped": Stamped,
    "weights": Weights,
}
# /tmp is often a tmpfs, where fsync costs nothing.
DEFAULT_SCRATCH = Path("/var/tmp")
BASELINE_SUFFIX = "@baseline"


@dataclass(frozen=True)
class Run:
    label: str
    driver: type[Driver]
    binary: Path


def plan(tools: list[str], binary: Path, baseline: Path | None) -> list[Run]:
    """Follows each run of Grapevine with the same run of `baseline`."""
    runs = []
    for tool in tools:
        runs.append(Run(tool, DRIVERS[tool], binary))
        if baseline and issubclass(DRIVERS[tool], Cluster):
            runs.append(Run(tool + BASELINE_SUFFIX, DRIVERS[tool], baseline))
    return runs


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def tool_names(text: str) -> list[str]:
    names = text.split(",")
    for name in names:
        if name not in DRIVERS:
            raise argparse.ArgumentTypeError(f"unknown tool '{name}'; choose from {', '.join(DRIVERS)}")
    return names


def absolute(text: str) -> Path:
    return Path(text).resolve()


def existing_file(text: str) -> Path:
    if not Path(text).is_file():
        raise argparse.ArgumentTypeError(f"{text} not found")
    return absolute(text)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--tools", type=tool_names, default="push,rsync_ssh", help=f"from {','.join(DRIVERS)} (default: %(default)s)")
    add("--binary", type=absolute, default=DEFAULT_BINARY, help="Grapevine binary (default: the release build)")
    add("--baseline", type=existing_file, metavar="BINARY", help="repeat each run of Grapevine with this binary")
    add("--local-peers", type=int, default=0, metavar="N", help="value of `serve --peers` (default: 0)")
    add("-n", type=positive, default=8, help="number of receivers (default: 8)")
    add("--others", type=int, default=0, metavar="N", help="further peers, which deploy another name (default: 0)")
    add("--mbit", type=float, default=100, help="rate of every link, or 0 for unlimited (default: 100)")
    add("--slow", type=float, metavar="MBIT", help="rate of the first receiver's link, if it differs")
    add("--source-mbit", type=positive, metavar="MBIT", help="rate of the server's and build host's links")
    add("--tcp-buffers", type=positive, metavar="MIB", help="limit of TCP's buffers (default: the kernel's)")
    add("--zones", type=int, default=0, metavar="N", help="spread the peers over N zones apart from the server")
    add("--wan-mbit", type=float, default=40, metavar="MBIT", help="rate of each zone's link, or 0 (default: 40)")
    add("--rtt", type=float, default=0, metavar="MS", help="round-trip time to add between hosts")
    add("--files", type=positive, default=1, help="number of files (default: 1)")
    add("--kib", type=positive, default=65_536, help="size of each file (default: %(default)s)")
    add("--update", action="store_true", help="deliver the payload, then measure its next revision")
    add("--unchanged", action="store_true", help="with --update, deliver the same tree again instead of a change")
    add("--release", action="store_true", help="deliver a directory of equal-sized files from a separate build host")
    add("--payload", choices=[*GENERATED, *PUBLISHED], help="a kind of release, instead of --files and --kib")
    add("--fresh", action="store_true", help="deliver from a new copy of the source, without a client's cache")
    add("--text", action="store_true", help="generate JSON lines instead of random bytes")
    add("--count-calls", action="store_true", help="count Grapevine's system calls and context switches")
    add("--seed", type=int, default=1, help="seed of the payload (default: 1)")
    add("--rounds", type=positive, default=1, help="deliveries with new content to the same daemons (default: 1)")
    add("--timeout", type=positive, default=330, metavar="S", help="limit of startup and each delivery (default: 330)")
    add("--scratch", type=absolute, default=DEFAULT_SCRATCH, metavar="DIR", help="work in DIR (default: %(default)s)")
    add("--logs", type=absolute, metavar="DIR", help="copy each run's logs to a new directory in DIR")
    args = parser.parse_args()

    if args.n + args.others >= MAX_HOSTS - args.release:
        parser.error(f"-n plus --others must be less than {MAX_HOSTS - args.release}")
    if min(args.local_peers, args.others, args.mbit, args.slow or 0, args.rtt, args.zones, args.wan_mbit) < 0:
        parser.error("numbers of peers and zones, rates and --rtt must not be negative")
    if args.unchanged and not args.update:
        parser.error("--unchanged requires --update")
    if not args.scratch.is_dir():
        parser.error(f"--scratch: {args.scratch} is not a directory")
    for tool in args.tools:
        if (args.update or args.rounds > 1) and not DRIVERS[tool].delivers_revisions:
            parser.error(f"the {tool} driver does not support --update or --rounds")
        has_build_host = issubclass(DRIVERS[tool], (Libtorrent, Syncthing, Tcp, Upload))
        if args.release and not (DRIVERS[tool].delivers_revisions or has_build_host):
            parser.error(f"the {tool} driver does not support --release")
        if DRIVERS[tool] is Newcomers and args.others <= Newcomers.HOLDERS:
            parser.error(f"the {tool} driver needs --others above {Newcomers.HOLDERS}")
        if issubclass(DRIVERS[tool], Cluster) and not args.binary.is_file():
            parser.error(f"{args.binary} not found; run `make build` or pass --binary")
    return args


def generate(directory: Path, args: argparse.Namespace) -> Payload:
    if args.payload in GENERATED:
        return GENERATED[args.payload](directory, args.seed)
    if args.payload:
        return Published(directory, PUBLISHED_CACHE, args.payload)
    shape = Release if args.release else Flat
    return shape(directory, args.seed, args.text, files=args.files, file_bytes=args.kib * 1024)


def run_tool(run: Run, hosts: Hosts, args: argparse.Namespace) -> Fields:
    with tempfile.TemporaryDirectory(prefix="fleet-", dir=args.scratch) as scratch:
        root = Path(scratch)
        try:
            payload = generate(root / "source", args)
            driver = run.driver(Setup(hosts, payload, root, run.binary, args.local_peers, args.fresh, args.count_calls))
            return measure(
                driver,
                rounds=args.rounds,
                update=args.update,
                unchanged=args.unchanged,
                mbit=min(filter(None, (args.mbit, args.wan_mbit if args.zones else 0)), default=0),
                timeout_s=args.timeout,
            )
        finally:
            hosts.stop()
            if args.logs:
                logs = args.logs / f"{run.label}-{root.name}"
                logs.mkdir(parents=True)
                for log in root.glob("*.log"):
                    shutil.copy(log, logs)


def report(tool: str, result: Fields | BenchmarkError) -> None:
    if isinstance(result, BenchmarkError):
        line = json.dumps({"tool": tool, "failed": str(result)})
    else:
        line = json.dumps({"tool": tool} | {name: round(value, 4) for name, value in result.items()})
    print(line, flush=True)


def main() -> int:
    args = parse_arguments()
    # Stop the daemons and delete the scratch files on these signals too.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    first_mbit = args.mbit if args.slow is None else args.slow
    source_mbit = args.source_mbit or args.mbit
    rates = [source_mbit, first_mbit] + [args.mbit] * (args.n - 1 + args.others) + [source_mbit] * args.release
    if args.payload in PUBLISHED:
        install(PUBLISHED_CACHE, args.payload)
    runs = plan(args.tools, args.binary, args.baseline)
    try:
        isolate()
        hosts = Hosts(
            rates, args.rtt, build_host=args.release, others=args.others, zones=args.zones, wan_mbit=args.wan_mbit
        )
        if args.tcp_buffers:
            hosts.set_tcp_buffers(args.tcp_buffers)
    except BenchmarkError as error:
        for run in runs:
            report(run.label, error)
        return 1
    status = 0
    for run in runs:
        try:
            report(run.label, run_tool(run, hosts, args))
        except BenchmarkError as error:
            report(run.label, error)
            status = 1
    return status


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
