#!/usr/bin/env python3
"""Run named rows of the fleet benchmark and print a Markdown table.

Progress and raw results go to standard error. Exits with status 1 if a measurement failed.
"""

import argparse
import json
import os
import platform
import re
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from fleet import (
    BASELINE_SUFFIX,
    DEFAULT_BINARY,
    DEFAULT_SCRATCH,
    REPOSITORY,
    absolute,
    existing_file,
    plan,
    positive,
    tool_names,
)
from hosts import BenchmarkError, run
from measure import Fields, medians


@dataclass(frozen=True)
class Row:
    arguments: str
    tools: str


RELEASE_UPDATE = "-n 3 --mbit 0 --release --update --rounds 3"
LAPTOP = "-n 3 --mbit 20 --release --update --payload"
# The published rows. Each shows something that no other does, with Grapevine's default settings.
SERIES = {
    "build-host": Row("-n 8 --release", "push,libtorrent,syncthing,rsync_ssh"),
    "zones": Row("-n 18 --zones 3 --mbit 1000 --wan-mbit 40 --release --kib 32768", "push,libtorrent"),
    "fast-links": Row("-n 3 --mbit 0 --release --kib 524288", "push,libtorrent,rsync_ssh"),
    "long-link": Row("-n 1 --mbit 1000 --rtt 80 --release --kib 262144", "push,rsync_ssh"),
    "directory": Row("-n 3 --mbit 0 --release --kib 4 --files 2000", "push,rsync_ssh"),
    "small-files": Row("-n 3 --mbit 0 --kib 4 --files 2000 --count-calls", "grapevine,syncthing,rsync_ssh"),
    "release-8k": Row(f"{RELEASE_UPDATE} --files 8000 --kib 15", "push,rsync_ssh"),
    "release-large": Row(f"{RELEASE_UPDATE} --files 16 --kib 65536", "push,rsync_ssh"),
    "stamped": Row(f"{LAPTOP} stamped", "push,rsync_ssh_z"),
    "environment": Row(f"{LAPTOP} environment", "push,rsync_ssh_z"),
    "bundles": Row(f"{LAPTOP} bundles", "push,rsync_ssh_z"),
    "binary": Row(f"{LAPTOP} binary", "push,rsync_ssh_z"),
}
# The further rows check one feature for regressions, and run only when they are named.
ROWS = SERIES | {
    "long-hops": Row(SERIES["long-link"].arguments, "upload,download,tcp,tcp_4"),
    "longer-link": Row("-n 1 --mbit 500 --rtt 150 --release --kib 262144", "push,tcp,tcp_4"),
    "replaced": Row(f"{LAPTOP} replaced", "push"),
    "weights": Row(f"{LAPTOP} weights", "push"),
    "fast-rebuild": Row("-n 3 --mbit 0 --release --update --payload binary", "push"),
    "text": Row("-n 8 --release --text", "push"),
    "tiny-file": Row("-n 8 --kib 4 --rounds 21", "push"),
    "few-of-many": Row("-n 5 --others 55 --release --kib 32768", "push"),
    "newcomers": Row("-n 5 --others 80 --kib 1024", "newcomers"),
    "readers": Row("-n 8 --others 32 --mbit 50 --kib 32768", "push,push_readers"),
    "rollback": Row("-n 1 --mbit 0 --kib 1048576", "rollback"),
    "memory-entries": Row("-n 2 --mbit 0 --release --update --kib 1 --files 100000", "push"),
    "memory-bytes": Row("-n 2 --mbit 0 --kib 4194304", "push"),
}
# Each cell is a format string over the result fields. It is empty if its field is missing.
COLUMNS = {
    "Time (s)": "{wall_s:.3f}",
    "Range (s)": "{min_wall_s:.3f} to {max_wall_s:.3f}",
    "Time / baseline": "{times_baseline:.2f}",
    "Time / link limit": "{times_link_limit:.2f}",
    "CPU (s)": "{cpu_s:.2f}",
    "Server calls / switches per file": "{server_calls_per_file:.0f} / {server_switches_per_file:.1f}",
    "Peer calls / switches per file": "{peer_calls_per_file:.0f} / {peer_switches_per_file:.1f}",
    "Payload (bytes)": "{payload_bytes:,.0f}",
    "Build host sent / received (bytes)": "{uploaded_bytes:,.0f} / {source_received_bytes:,.0f}",
    "Machine received (bytes)": "{max_received_bytes:,.0f}",
    "Server copies": "{server_copies:.2f}",
    "Copies into a zone": "{zone_copies:.2f}",
    "Client peak (MiB)": "{client_peak_mib:.1f}",
    "Server peak (MiB)": "{server_peak_mib:.1f}",
    "Peer peak (MiB)": "{peer_peak_mib:.1f}",
    "Server disk / payload": "{server_disk_copies:.2f}",
    "Server growth (%)": "{server_growth_percent:.2f}",
    "Machine disk / payload": "{disk_copies:.2f}",
}


def parse_arguments() -> argparse.Namespace:
    listing = "\n".join(f"  {name:16}{row.arguments} --tools {row.tools}" for name, row in ROWS.items())
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=f"rows:\n{listing}", formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("rows", nargs="*", metavar="ROW", help=f"rows to run (default: {' '.join(SERIES)})")
    add("--repeat", type=positive, default=1, metavar="N", help="runs of each tool, with new daemons (default: 1)")
    add("--tools", type=tool_names, help="tools to run instead of each row's own")
    add("--binary", type=absolute, default=DEFAULT_BINARY, help="Grapevine binary (default: the release build)")
    add("--baseline", type=existing_file, metavar="BINARY", help="repeat each run of Grapevine with this binary")
    add("--scratch", type=absolute, default=DEFAULT_SCRATCH, metavar="DIR", help="work in DIR (default: %(default)s)")
    add("--logs", type=absolute, metavar="DIR", help="copy each run's logs to DIR/ROW")
    args = parser.parse_args()
    for name in args.rows:
        if name not in ROWS:
            parser.error(f"unknown row '{name}'; choose from {', '.join(ROWS)}")
    if not args.binary.is_file():
        parser.error(f"{args.binary} not found; run `make build` or pass --binary")
    if not args.scratch.is_dir():
        parser.error(f"--scratch: {args.scratch} is not a directory")
    return args


def describe_commit(binary: Path) -> str:
    try:
        # Root usually does not own the checkout, so git needs the caller's environment, with SUDO_UID.
        command = ["git", "-C", str(REPOSITORY), "describe", "--always", "--dirty", "--exclude=*"]
        commit = subprocess.check_output(command, text=True).strip()
    except (OSError, subprocess.CalledProcessError):
        commit = "unknown"
    return commit if binary == DEFAULT_BINARY.resolve() else f"{commit} (benchmark only; the binary is {binary.name})"


def describe_hardware(scratch: Path) -> str:
    model = re.search(r"^model name\s*: (.+)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    file_system = run("findmnt", "--noheadings", "--output=FSTYPE", "--target", scratch).split()[-1]
    return (
        f"{model[1] if model else platform.machine()}, {len(os.sched_getaffinity(0))} CPUs, {memory_gib:.0f} GiB, "
        f"{file_system}, Linux {platform.release()}"
    )


def run_row(name: str, tools: list[str], args: argparse.Namespace) -> Iterator[tuple[str, Fields | BenchmarkError]]:
    """Alternates between the tools, so that a drift in the machine's speed affects them equally."""
    runs = tools * args.repeat
    command = [sys.executable, str(Path(__file__).with_name("fleet.py")), *ROWS[name].arguments.split()]
    command += [f"--tools={','.join(runs)}", f"--binary={args.binary}", f"--scratch={args.scratch}"]
    if args.baseline:
        command.append(f"--baseline={args.baseline}")
    if args.logs:
        command.append(f"--logs={args.logs / name}")
    print(f"{name}: fleet.py {ROWS[name].arguments}", file=sys.stderr)
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        for tool in (planned.label for planned in plan(runs, args.binary, args.baseline)):
            if line := process.stdout.readline():
                print(f"{name}: {line}", end="", file=sys.stderr)
                result = json.loads(line)
                del result["tool"]
                yield tool, BenchmarkError(result["failed"]) if "failed" in result else result
            else:
                yield tool, BenchmarkError(f"fleet.py exited with status {process.wait()}")


def summarise(results: list[Fields]) -> Fields:
    """Returns medians, except for the range of times and for peak memory, which cover every run."""
    fields = medians(results)
    for name in fields:
        if name.endswith("_peak_mib"):
            fields[name] = max(result[name] for result in results)
    if len(results) > 1:
        fields["min_wall_s"] = min(result.get("min_wall_s", result["wall_s"]) for result in results)
        fields["max_wall_s"] = max(result.get("max_wall_s", result["wall_s"]) for result in results)
    return fields


def cell(template: str, fields: Fields) -> str:
    try:
        return template.format_map(fields)
    except KeyError:
        return ""


def main() -> int:
    args = parse_arguments()
    heading = f"Commit: {describe_commit(args.binary)}. Hardware: {describe_hardware(args.scratch)}."
    if args.baseline:
        heading += f" Baseline: {run(args.baseline, '--version').strip()}."
    table = [["Row", "Tool", "Runs", *COLUMNS], ["---", "---", *["---:"] * (len(COLUMNS) + 1)]]
    failures: list[str] = []
    for name in args.rows or SERIES:
        tools = list(dict.fromkeys(args.tools or ROWS[name].tools.split(",")))
        results: dict[str, list[Fields]] = {planned.label: [] for planned in plan(tools, args.binary, args.baseline)}
        for tool, result in run_row(name, tools, args):
            if isinstance(result, BenchmarkError):
                failures.append(f"- {name}, {tool}: {' '.join(str(result).split())}")
            else:
                results[tool].append(result)
        label = f"{name}: `{ROWS[name].arguments}`"
        for tool, runs in results.items():
            fields = summarise(runs) if runs else {}
            if runs and (baseline := results.get(tool + BASELINE_SUFFIX)):
                fields["times_baseline"] = fields["wall_s"] / medians(baseline)["wall_s"]
            count = str(len(runs)) if len(runs) == args.repeat else f"{len(runs)} of {args.repeat}"
            table.append([label, tool, count, *(cell(template, fields) for template in COLUMNS.values())])
            label = ""

    print(heading, end="\n\n")
    for cells in table:
        print(f"| {' | '.join(cells)} |")
    if failures:
        print("\nFailed runs:\n", *dict.fromkeys(failures), sep="\n")
    return 1 if failures else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
