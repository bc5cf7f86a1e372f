"""Sends requests at a fixed rate, however slow the responses are, and never retries one.

Prints a line for each request: its ID, kind, duration in milliseconds, and "ok" or the failure. The ID is also in the
query and in the body of a POST, so that the application's log shows a repeated request.
"""

import argparse
import asyncio
import itertools
import re
import time
from pathlib import Path

REQUESTS_PER_SECOND = 125
TIMEOUT_S = 60
MIX = ["get", "get", "post", "get", "get"] * 4 + ["slow"]


def body_of(response: bytes) -> bytes:
    """Raises ValueError unless the response is successful and complete."""
    head, separator, body = response.partition(b"\r\n\r\n")
    if not separator or not re.match(rb"HTTP/1\.[01] 2", head):
        raise ValueError(head[:40])
    length = re.search(rb"\ncontent-length: *(\d+)", head.lower())
    if length and int(length[1]) != len(body):
        raise ValueError("wrong length")
    if b"\ntransfer-encoding: chunked" in head.lower() and not body.endswith(b"0\r\n\r\n"):
        raise ValueError("no last chunk")
    return body


async def exchange(address: str, head: str, body: str, pause_s: float) -> bytes:
    host, port = address.split(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    try:
        message = f"{head}\r\nHost: app.example\r\nConnection: close\r\nContent-Length: {len(body)}\r\n\r\n{body}"
        if pause_s:
            writer.write(message[:-1].encode())
            await asyncio.sleep(pause_s)
            message = message[-1]
        writer.write(message.encode())
        return body_of(await reader.read())
    finally:
        writer.close()


async def request(address: str, request_id: str, kind: str, path: str) -> None:
    method, body = ("POST", request_id) if kind in ("post", "upload") else ("GET", "")
    head = f"{method} {path}?request={request_id} HTTP/1.1"
    start = time.monotonic()
    try:
        async with asyncio.timeout(TIMEOUT_S):
            page = await exchange(address, head, body, pause_s=1 if kind == "upload" else 0)
        result = "ok" if kind != "get" or b"version" in page else f"{address}: wrong page"
    except (OSError, ValueError) as error:
        page, result = b"", f"{address} at {time.strftime('%X')}: {error!r}"
    print(request_id, kind, round((time.monotonic() - start) * 1000), result, flush=True)
    if script := re.search(rb'<script src="([^"]+)"', page):
        await request(address, f"{request_id}s", "script", script[1].decode())


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--until", type=Path, required=True, help="stop once this file exists")
    parser.add_argument("--post", required=True, help="path that accepts a POST")
    parser.add_argument("--slow", help="path that takes a second (default: upload to --post for a second)")
    parser.add_argument("addresses", nargs="+", metavar="HOST:PORT")
    args = parser.parse_args()
    targets = {
        "get": ("get", "/"),
        "post": ("post", args.post),
        "slow": ("slow", args.slow) if args.slow else ("upload", args.post),
    }
    start = time.monotonic()
    async with asyncio.TaskGroup() as requests:
        for number, (kind, address) in enumerate(itertools.cycle(itertools.product(MIX, args.addresses))):
            await asyncio.sleep(start + number / REQUESTS_PER_SECOND - time.monotonic())
            if args.until.exists():
                break
            requests.create_task(request(address, str(number), *targets[kind]))


if __name__ == "__main__":
    asyncio.run(main())
