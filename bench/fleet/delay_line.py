"""Links with a fixed delay, built from TAP devices. Unlike netem, these work on every common kernel."""

import fcntl
import multiprocessing
import os
import select
import signal
import struct
import time
from collections import deque
from collections.abc import Iterator
from contextlib import suppress

# From linux/if_tun.h.
TUNSETIFF = 0x400454CA
TUNSETOFFLOAD = 0x400454D0
IFF_TAP, IFF_NO_PI, IFF_VNET_HDR = 0x0002, 0x1000, 0x4000
TUN_F_CSUM, TUN_F_TSO4 = 0x01, 0x02
# A frame with segmentation offload holds up to 64 KiB, plus headers.
MAX_FRAME_BYTES = 66 * 1024
# Lowest nice value, so that the tools under test cannot add to the delay.
PRIORITY = -20


class DelayLine:
    """Copies frames between pairs of devices, in a process that ends with the benchmark."""

    def __init__(self, delay_s: float) -> None:
        self._delay_s = delay_s
        # Maps the descriptor that a frame is read from to the one it is written to.
        self._immediate: dict[int, int] = {}
        self._delayed: dict[int, int] = {}

    def add_link(self, near: str, far: str) -> None:
        """Creates two connected devices. Frames from `near` to `far` are delayed."""
        near_end, far_end = open_tap(near), open_tap(far)
        self._delayed[near_end] = far_end
        self._immediate[far_end] = near_end

    def start(self) -> None:
        multiprocessing.get_context("fork").Process(target=self._forward, daemon=True).start()

    def _forward(self) -> None:
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        os.setpriority(os.PRIO_PROCESS, 0, PRIORITY)
        parent = os.pidfd_open(os.getppid())
        poller = select.epoll()
        for descriptor in (parent, *self._immediate, *self._delayed):
            poller.register(descriptor, select.EPOLLIN)
        # The hosts' rate limits and TCP windows bound this queue.
        in_flight: deque[tuple[float, int, bytes]] = deque()
        while True:
            timeout_s = max(0, in_flight[0][0] - time.monotonic()) if in_flight else None
            for source, _ in poller.poll(timeout_s):
                if source == parent:
                    return
                for frame in read_frames(source):
                    if source in self._immediate:
                        write_frame(self._immediate[source], frame)
                    else:
                        in_flight.append((time.monotonic() + self._delay_s, self._delayed[source], frame))
            while in_flight and in_flight[0][0] <= time.monotonic():
                _, target, frame = in_flight.popleft()
                write_frame(target, frame)


def open_tap(name: str) -> int:
    descriptor = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(descriptor, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP | IFF_NO_PI | IFF_VNET_HDR))
    # Large frames keep the CPU cost of forwarding low.
    fcntl.ioctl(descriptor, TUNSETOFFLOAD, TUN_F_CSUM | TUN_F_TSO4)
    return descriptor


def read_frames(descriptor: int) -> Iterator[bytes]:
    with suppress(BlockingIOError):
        while True:
            yield os.read(descriptor, MAX_FRAME_BYTES)


def write_frame(descriptor: int, frame: bytes) -> None:
    # A device that is down drops the frame, as a real link would.
    with suppress(OSError):
        os.write(descriptor, frame)
