#!/usr/bin/env python3
"""Roll a good and a crashing release out with Grapevine and with Nomad, and print a Markdown table.

Raw results go to standard error. Exits with status 1 if a measurement failed.
"""

import argparse
import json
import os
import shutil
import signal
import statistics
import sys
import tempfile
import time
from itertools import accumulate
from pathlib import Path

from driver import SETTLE_S, Setup
from fleet import BASELINE_SUFFIX, DEFAULT_BINARY, DEFAULT_SCRATCH, absolute, existing_file, positive
from hosts import MAX_HOSTS, BenchmarkError, Hosts, isolate, run
from measure import Fields, time_limit
from rollout_drivers import (
    MAX_PARALLEL,
    SOAK_S,
    Deployer,
    Nomad,
    Releases,
    StagedPush,
    UncheckedNomad,
    request,
)
from rows import describe_commit, describe_hardware
from service import CRASHING_RELEASE, INSTANCES, LATE_RELEASE

DRIVERS: dict[str, type[Deployer]] = {"grapevine": StagedPush, "nomad": Nomad, "nomad_unchecked": UncheckedNomad}
BASELINE = "grapevine" + BASELINE_SUFFIX
TIMEOUT_S = 240
SOAKS_S = INSTANCES / MAX_PARALLEL * SOAK_S
# The label and number format of each field.
ROWS = {
    "beyond_soaks_s": ("Time beyond the sum of the soaks, s", ".2f"),
    "first_start_s": ("From the push until the first instance listens, s", ".2f"),
    "crashed_instances": ("Instances that ever run the crashing release", ".0f"),
    "recovered_s": ("From that push until all serve the good release, s", ".2f"),
    "reported_s": ("From that push until the tool reports the end, s", ".2f"),
    "most_down": ("Most instances down at once during a late abort", ".0f"),
    "handover_s": ("Longest time from one recovery to the next restart, s", ".2f"),
    "load": ("Load average at the end of the run", ".1f"),
}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--tools", nargs="+", choices=DRIVERS, default=list(DRIVERS), help="tools to measure (default: all)")
    add("--binary", type=absolute, default=DEFAULT_BINARY, help="Grapevine binary (default: the release build)")
    add("--baseline", type=existing_file, metavar="BINARY", help="repeat each run of Grapevine with this binary")
    add("--nomad", type=absolute, metavar="BINARY", help="Nomad binary")
    add("--repeat", type=positive, default=3, metavar="N", help="runs per tool (default: 3)")
    add("--scratch", type=absolute, default=DEFAULT_SCRATCH, metavar="DIR", help="work in DIR (default: %(default)s)")
    add("--logs", type=absolute, metavar="DIR", help="copy each run's logs to a new directory in DIR")
    args = parser.parse_args()
    if "grapevine" in args.tools and not args.binary.is_file():
        parser.error(f"{args.binary} not found; run `make build` or pass --binary")
    if set(args.tools) != {"grapevine"} and not (args.nomad and args.nomad.is_file()):
        parser.error("Nomad not found; pass its binary as --nomad, or use `--tools grapevine`")
    if not args.scratch.is_dir():
        parser.error(f"--scratch: {args.scratch} is not a directory")
    return args


def expect_good_release(driver: Deployer) -> None:
    endpoints = {(start.address, start.port) for start in driver.starts()}
    answers = [answer for address, port in endpoints if (answer := request(address, port, "/")) is not None]
    if answers != ["good"] * INSTANCES:
        raise BenchmarkError(f"expected {INSTANCES} instances of the good release, but they serve {answers}")


def next_release(driver: Deployer, stages: str) -> float:
    """Prepares a rollout, and returns its monotonic start time."""
    driver.set_stages(stages)
    driver.setup.payload.revise()
    time.sleep(SETTLE_S)
    return time.monotonic()


def measure_good_release(driver: Deployer) -> Fields:
    began_s = next_release(driver, "100%")
    driver.deliver()
    wall_s = time.monotonic() - began_s
    expect_good_release(driver)
    first_s = min(start.time_s for start in driver.starts() if start.time_s > began_s)
    return {"beyond_soaks_s": wall_s - SOAKS_S, "first_start_s": first_s - began_s}


def measure_crashing_release(driver: Deployer) -> Fields:
    began_s = next_release(driver, "1,100%")
    driver.deliver_and_revert()
    wall_s = time.monotonic() - began_s
    # Shows an instance that starts late, or does not stay up.
    time.sleep(SETTLE_S)
    expect_good_release(driver)
    starts = driver.starts()
    crashed = {(start.address, start.port) for start in starts if start.release == CRASHING_RELEASE}
    return {
        "crashed_instances": len(crashed),
        "recovered_s": max(start.time_s for start in starts) - began_s,
        "reported_s": wall_s,
    }


def measure_late_abort(driver: Deployer) -> Fields:
    began_s = next_release(driver, "100%")
    Path(f"{driver.start_log()}.slow").touch()
    driver.deliver_and_revert()
    time.sleep(SETTLE_S)
    expect_good_release(driver)
    starts = [start for start in driver.starts() if start.time_s > began_s]
    last_s = max(start.time_s for start in starts if start.release == LATE_RELEASE)
    ups = sorted(start.time_s for start in starts if start.time_s > last_s)
    downs = [time_s for time_s in driver.stop_times() if time_s > last_s]
    changes = sorted([(time_s, 1) for time_s in downs] + [(time_s, -1) for time_s in ups])
    return {
        "most_down": max(accumulate(change for _, change in changes)),
        # Each recovery frees the slot of the instance that is `MAX_PARALLEL` places later.
        "handover_s": max(down_s - up_s for up_s, down_s in zip(ups, downs[MAX_PARALLEL:], strict=False)),
    }


def run_tool(tool: str, hosts: Hosts, args: argparse.Namespace) -> Fields:
    binary = {"grapevine": args.binary, BASELINE: args.baseline}.get(tool, args.nomad)
    deployer = DRIVERS[tool.removesuffix(BASELINE_SUFFIX)]
    with tempfile.TemporaryDirectory(prefix="rollouts-", dir=args.scratch) as scratch:
        root = Path(scratch)
        try:
            driver = deployer(Setup(hosts, Releases(root / "source"), root, binary, local_peers=0))
            with time_limit(f"a run of {tool}", TIMEOUT_S):
                driver.start()
                driver.deliver()
                fields = measure_good_release(driver) | measure_crashing_release(driver) | measure_late_abort(driver)
            return fields | {"load": os.getloadavg()[0]}
        finally:
            hosts.stop()
            if args.logs:
                logs = args.logs / f"{tool}-{root.name}"
                logs.mkdir(parents=True)
                for log in root.glob("*.log"):
                    shutil.copy(log, logs)


def cell(runs: list[Fields], field: str, style: str) -> str:
    values = [fields[field] for fields in runs]
    return f"{statistics.median(values):{style}} ({min(values):{style}} to {max(values):{style}})"


def main() -> None:
    args = parse_arguments()
    # Stop the daemons and delete the scratch files on these signals too.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    isolate()
    hosts = Hosts([0] * (INSTANCES + 1), rtt_ms=0)
    # Lets this process reach the services and Nomad's API.
    run("ip", "address", "add", f"{hosts.ip(MAX_HOSTS - 1)}/24", "dev", "br0")
    results: dict[str, list[Fields]] = {tool: [] for tool in args.tools}
    if args.baseline and "grapevine" in results:
        results[BASELINE] = []
    # Alternates between the tools, so that a drift in the machine's speed affects them equally.
    for _ in range(args.repeat):
        for tool in results:
            fields = run_tool(tool, hosts, args)
            results[tool].append(fields)
            print(tool, json.dumps({name: round(value, 3) for name, value in fields.items()}), file=sys.stderr)

    print(f"Commit: {describe_commit(args.binary)}. Hardware: {describe_hardware(args.scratch)}.\n")
    print(f"| Median (range) of {args.repeat} | {' | '.join(results)} |")
    print(f"|---|{'---:|' * len(results)}")
    for field, (label, style) in ROWS.items():
        print(f"| {label} | {' | '.join(cell(runs, field, style) for runs in results.values())} |")


if __name__ == "__main__":
    try:
        main()
    except BenchmarkError as error:
        sys.exit(f"error: {error}")
    except KeyboardInterrupt:
        sys.exit(130)
