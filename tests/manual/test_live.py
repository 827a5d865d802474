"""Runs the recipe for live output in a browser, in each language, and kills its server and its worker."""

import secrets
import signal
import tempfile
from pathlib import Path

import pytest
from browser import Browser
from pages import PROJECT, ROOT, Shell, blocks, free_port, until

RECIPE = ROOT / "docs/recipes/live-output.md"
# The commands of the worker and the web application.
COMMANDS = {
    "python": ["windlass-worker tasks:jobs", "uvicorn web:app --port $PORT"],
    "typescript": ["tsx worker.ts", "tsx web.ts"],
}
# These models wait for a file for each word, and yield its content. So the test sets the pace, and two runs can differ.
MODELS = {
    "model.py": """
import asyncio, pathlib

async def generate(prompt):
    for file in map(pathlib.Path, prompt.split()):
        while not file.exists():
            await asyncio.sleep(0.02)
        yield file.read_text("utf-8")
""",
    "model.ts": """
import { existsSync, readFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";

export async function* generate(prompt, signal) {
  for (const file of prompt.split(" ")) {
    while (!existsSync(file)) await setTimeout(20, null, { signal });
    yield readFileSync(file, "utf8");
  }
}
""",
}


@pytest.fixture
def shell():
    """A shell in a folder with the files of the recipe."""
    path = [PROJECT / "venv/bin", PROJECT / "node_modules/.bin"]
    with tempfile.TemporaryDirectory(dir=PROJECT, ignore_cleanup_errors=True) as folder, Shell(Path(folder), path) as shell:
        for block in blocks(RECIPE):
            if block.file:
                (shell.folder / block.file).write_text(block.text)
        yield shell


@pytest.mark.parametrize("language", COMMANDS)
def test_page_shows_the_exact_text_after_a_reload_kills_and_a_stop(language, shell):
    def produce(word, text):
        (shell.folder / "next").write_text(text, "utf-8")
        (shell.folder / "next").rename(shell.folder / word)

    def ask(question):
        browser.act("#question", "clear")
        browser.act("#question", "value", text=question)
        browser.act("#ask", "click")

    def expect(answer, state=""):
        until(
            lambda: browser.texts("#answer", "#state") == [answer, state],
            lambda: "\n".join(browser.texts("#answer", "#state") + [process.log() for process in shell.started]),
        )

    browser = Browser(shell)
    for name, text in (MODELS | {"admin.token": secrets.token_hex(24)}).items():
        (shell.folder / name).write_text(text)
    port = free_port()
    shell.env |= {"PORT": str(port), "WINDLASS_ACCESS_TOKEN_FILE": "admin.token"}
    serve = "windlass server --data-dir data --admin-token-file admin.token"
    work, web = COMMANDS[language]
    server = shell.start(serve, shell.http)
    shell.run("windlass token create web --role web > web.token")
    worker = shell.start(work)
    shell.start(f"WINDLASS_ACCESS_TOKEN_FILE=web.token {web}", port)
    browser.send("/url", url=f"http://127.0.0.1:{port}/")

    ask("one two three four")
    produce("one", "A ")
    expect("A ")
    browser.send("/refresh")
    produce("two", "<b>größere\n\n")
    expect("A <b>größere\n\n")

    server.stop(signal.SIGKILL)
    produce("three", "live ")
    shell.start(serve, shell.http)
    expect("A <b>größere\n\nlive ")

    worker.stop(signal.SIGKILL)
    produce("two", "second ")
    produce("four", "answer")
    shell.start(work)
    expect("A second live answer", "succeeded")

    ask("one never")
    expect("A ")
    browser.act("#stop", "click")
    expect("A ", "cancelled")

    browser.send("/url", url=f"http://127.0.0.1:{port}/#01010101-0101-0101-0101-010101010101")
    expect("", "deleted")
