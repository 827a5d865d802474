"""Runs each guide and recipe in each of its languages against a new server, as docs/start/install.md describes.

The program must print the page's `text` block. The page's `sh` blocks run too, in their order; `console` blocks do not.
"""

import json

import pytest
from pages import COMMANDS, ROOT, RUST_PROGRAMS, Shell, blocks, until

GUIDES = sorted(ROOT.glob("docs/guides/*.md"))
# test_live.py runs the recipe that needs a browser.
LIVE = set(ROOT.glob("docs/recipes/live-*.md"))
PAGES = GUIDES + sorted(set(ROOT.glob("docs/recipes/*.md")) - LIVE)
LANGUAGES = ["python", "ts", "rust"]
# The examples that let a job die on purpose.
DEAD_JOBS = {"retries", "many", "batches", "dead-job-alerts"}


def programs(page):
    return {block.language: block for block in blocks(page) if block.language in LANGUAGES}


def cases():
    for page in PAGES:
        # `cargo test` runs the Rust blocks that are tests.
        runnable = [name for name, block in programs(page).items() if "#[tokio::test]" not in block.text]
        yield from (pytest.param(page, name, id=f"{page.stem}-{name}") for name in runnable or ["sh"])


def count_jobs(shell, states):
    return len(json.loads(shell.run(f"windlass job list --json 'state:{states}'"))["jobs"])


def run_program(shell, page, block):
    if block.file:
        (shell.folder / block.file).write_text(block.text)
        shell.run(f"pytest -p no:cacheprovider {block.file}" if block.language == "python" else f"tsx --test {block.file}")
        return
    if block.language == "python":
        (shell.folder / "app.py").write_text(block.text)
        has_handlers = "@jobs." in block.text
        started = [shell.start("windlass-worker app:jobs")] if has_handlers else []
        started.append(shell.start("python app.py"))
    elif block.language == "ts":
        (shell.folder / "app.ts").write_text(block.text)
        started = [shell.start("tsx app.ts")]
    else:
        started = [shell.start(f"{RUST_PROGRAMS}/guide {page.stem}")]
    (expected,) = (block.text for block in blocks(page) if block.language == "text")

    def log():
        return "".join(process.log() for process in started)

    def output():
        assert not any(process.child.poll() for process in started), log()
        return "".join(process.stdout.read_text() for process in started)

    until(lambda: output().count("\n") >= expected.count("\n"), log)
    assert output() == expected, log()
    # A worker that goes on must also be able to run the jobs whose results the program has not printed.
    if block.language == "python" or "work(" in block.text or ".run().await" in block.text:
        queues = " -queue:audit" if block.language == "rust" else ""
        until(lambda: count_jobs(shell, f"ready,running{queues}") == 0, log)
    assert count_jobs(shell, "retrying" if page.stem in DEAD_JOBS else "retrying,dead") == 0, log()


@pytest.mark.parametrize(("page", "language"), list(cases()))
def test_page_prints_what_it_says(page, language, folder, start_database):
    with Shell(folder, COMMANDS) as shell:
        if "DATABASE_URL" in page.read_text("utf-8"):
            shell.env |= dict.fromkeys(["DATABASE_URL", "WINDLASS_OUTBOX"], start_database())
        shell.start("windlass dev --ephemeral", shell.http)
        if language == "sh":
            shell.run("windlass job enqueue send_code --queue mail")
        for block in blocks(page):
            if block.language == "sh":
                shell.run(block.text)
            elif block.language == language:
                run_program(shell, page, block)


@pytest.mark.parametrize("page", GUIDES, ids=lambda page: page.stem)
def test_guide_has_each_language_and_at_most_1000_words(page):
    assert list(programs(page)) == LANGUAGES
    assert len(page.read_text("utf-8").split()) <= 1000


@pytest.mark.parametrize(
    ("language", "command"),
    [
        ("python", "mypy --strict --cache-dir /dev/null *.py"),
        ("ts", "tsc --strict --noEmit --allowImportingTsExtensions --skipLibCheck --module nodenext --target esnext --types node *.ts"),
    ],
    ids=["python", "ts"],
)
def test_programs_pass_the_type_checker(language, command, folder):
    for page in PAGES:
        block = programs(page).get(language)
        # Tests in Python have no annotations.
        if block and not (block.file or "").endswith(".py"):
            name = f"{page.parent.name}_{page.stem.replace('-', '_')}.{language.replace('python', 'py')}"
            (folder / name).write_text(block.text)
    for block in (block for page in LIVE for block in blocks(page) if block.language == language):
        (folder / block.file).write_text(block.text)
    with Shell(folder, COMMANDS) as shell:
        shell.run(command)
