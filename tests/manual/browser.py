"""Drives a headless Chromium through the WebDriver protocol."""

import json
import os
import shutil
import urllib.request

import pytest
from pages import DEADLINE_S, free_port

# The headless shell is the same engine without the slow user interface.
PROGRAMS = ["chromium-headless-shell", "chromium", "chromium-browser", "google-chrome"]
FLAGS = ["--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--disable-component-update"]


class Browser:
    """Ends together with its shell. The test is skipped if no browser is installed."""

    def __init__(self, shell):
        binary = next(filter(None, map(shutil.which, PROGRAMS)), None)
        if not binary or not shutil.which("chromedriver"):
            end = pytest.fail if os.environ.get("WINDLASS_REQUIRE_ALL") == "1" else pytest.skip
            end("chromium or chromedriver is not installed")
        port = free_port()
        shell.start(f"chromedriver --port={port}", port)
        self.url = f"http://127.0.0.1:{port}/session"
        capabilities = {
            "browserName": "chrome-headless-shell" if binary.endswith("shell") else "chrome",
            "goog:chromeOptions": {"binary": binary, "args": [*FLAGS, f"--user-data-dir={shell.folder}/profile"]},
        }
        self.url += "/" + self.send("", capabilities={"alwaysMatch": capabilities})["sessionId"]

    def send(self, path, **body):
        with urllib.request.urlopen(self.url + path, json.dumps(body).encode(), DEADLINE_S) as response:
            return json.load(response)["value"]

    def act(self, selector, action, **body):
        (element,) = self.send("/element", using="css selector", value=selector).values()
        self.send(f"/element/{element}/{action}", **body)

    def texts(self, *selectors):
        script = "return [...arguments].map((selector) => document.querySelector(selector).textContent)"
        return self.send("/execute/sync", script=script, args=selectors)
