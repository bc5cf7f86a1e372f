"""Counts the system calls and context switches of running processes, with `perf`."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from hosts import BenchmarkError

# Unlike `strace`, these counters barely slow a process down, so its batches keep their size.
EVENTS = {"raw_syscalls:sys_enter": "calls", "context-switches": "switches"}


@contextmanager
def count_calls(pid: int) -> Iterator[dict[str, int]]:
    """Yields a dictionary that has the totals of all threads once the block has ended."""
    # `perf` counts for as long as `cat` runs, and the echo shows that it has begun.
    command = ["perf", "stat", "--field-separator=,", f"--event={','.join(EVENTS)}", f"--pid={pid}", "--", "cat"]
    totals: dict[str, int] = {}
    pipe = subprocess.PIPE
    try:
        perf = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True)
    except OSError as error:
        raise BenchmarkError(f"failed to run perf: {error}") from error

    with perf:
        assert perf.stdin is not None
        assert perf.stdout is not None
        print(file=perf.stdin, flush=True)
        if perf.stdout.readline():
            yield totals
        _, report = perf.communicate()

    rows = [line.split(",") for line in report.splitlines()]
    totals |= {EVENTS[row[2]]: int(row[0]) for row in rows if row[0].isdigit()}
    if len(totals) < len(EVENTS):
        raise BenchmarkError(f"perf failed to count {' and '.join(EVENTS)}: {report.strip()}")
