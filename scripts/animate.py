"""Record the dashboard of `serve --demo` while a broken release is aborted: animate.py DRIVER_URL PAGE_URL OUTPUT."""

import base64
import json
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path
from typing import Any

WINDOW = "1280,900"
FRAME_S = 0.2
CLICK_AT_S = 1.5
LENGTH_S = 9.0
CLICK = """
const buttons = [...document.querySelectorAll('button')];
const button = buttons.find(it => it.checkVisibility() && it.textContent === arguments[0]);
button.focus({focusVisible: true});
button.click();
"""


def call(method: str, url: str, body: object = None) -> dict[str, Any]:
    data = None if body is None else json.dumps(body).encode()
    with urllib.request.urlopen(urllib.request.Request(url, data, method=method), timeout=60) as response:
        reply: dict[str, Any] = json.load(response)
    return reply


def record(session: str, directory: Path) -> list[str]:
    """Return the arguments of img2webp for frames that last as long as they did."""
    arguments = []
    started = time.monotonic()
    has_clicked = False
    while (taken := time.monotonic()) < started + LENGTH_S:
        if not has_clicked and taken > started + CLICK_AT_S:
            call("POST", f"{session}/execute/sync", {"script": CLICK, "args": ["Push a broken release"]})
            has_clicked = True
        frame = directory / f"{taken}.png"
        frame.write_bytes(base64.b64decode(call("GET", f"{session}/screenshot")["value"]))
        time.sleep(max(0.0, taken + FRAME_S - time.monotonic()))
        arguments += ["-d", str(round((time.monotonic() - taken) * 1000)), str(frame)]
    return arguments


def main() -> None:
    driver, page, output = sys.argv[1:]
    options = {"args": ["--headless", "--no-sandbox", "--hide-scrollbars", f"--window-size={WINDOW}"]}
    created = call("POST", f"{driver}/session", {"capabilities": {"alwaysMatch": {"goog:chromeOptions": options}}})
    session = f"{driver}/session/{created['value']['sessionId']}"
    try:
        call("POST", f"{session}/timeouts", {"implicit": 30_000})
        call("POST", f"{session}/url", {"url": page})
        call("POST", f"{session}/element", {"using": "css selector", "value": ".on-map .lead"})
        with tempfile.TemporaryDirectory() as directory:
            subprocess.run(["img2webp", "-min_size", *record(session, Path(directory)), "-o", output], check=True)
    finally:
        call("DELETE", session)


if __name__ == "__main__":
    main()
