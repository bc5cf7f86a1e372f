#!/usr/bin/env python3
"""Times curl's download of 300 MiB on loopback, from Grapevine and from nginx. Usage: download.py BINARY."""

import contextlib
import os
import statistics
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from loopback import cluster, free_port, wait_until_listening

SIZE_BYTES = 300 << 20
RUNS = 9
CURL = ["curl", "--silent", "--fail", "--noproxy", "*", "--header", "X-User-Id: ci", "--output", os.devnull]
NGINX = """
daemon off;
master_process off;
pid nginx.pid;
events {{}}
http {{
    access_log off;
    log_not_found off;
    sendfile on;
    client_body_temp_path temporary;
    proxy_temp_path temporary;
    fastcgi_temp_path temporary;
    uwsgi_temp_path temporary;
    scgi_temp_path temporary;
    server {{ listen 127.0.0.1:{port}; root {root}; }}
}}
"""


@contextlib.contextmanager
def nginx() -> Iterator[int]:
    """Serves the working directory, and yields the port."""
    port = free_port()
    config = Path("nginx.conf").resolve()
    config.write_text(NGINX.format(port=port, root=config.parent))
    with subprocess.Popen(["nginx", "-p", config.parent, "-c", config, "-e", "stderr"]) as process:
        try:
            wait_until_listening(process, port)
            yield port
        finally:
            process.terminate()


def download_s(url: str) -> float:
    began = time.monotonic()
    subprocess.run([*CURL, url], check=True)
    return time.monotonic() - began


def main() -> None:
    with cluster() as (_, port, _), nginx() as nginx_port:
        urls = {"Grapevine": f"http://127.0.0.1:{port}/names/large", "nginx": f"http://127.0.0.1:{nginx_port}/large"}
        Path("large").write_bytes(os.urandom(SIZE_BYTES))
        subprocess.run([*CURL, "--upload-file", "large", urls["Grapevine"]], check=True)
        os.sync()

        times: dict[str, list[float]] = {server: [] for server in urls}
        for _ in range(RUNS):
            for server, url in urls.items():
                times[server].append(download_s(url))

    for server, runs in times.items():
        print(f"{server}: {statistics.median(runs):.3f} s ({min(runs):.3f} to {max(runs):.3f})")


if __name__ == "__main__":
    main()
