"""Runs the programs of today's README, and the README and `examples/` of the last release, with today's code.

The released programs are unchanged, except for the address of the server. If one needs a step of the changelog, apply
exactly that step: here, or in `build.rs` for Rust. Today's examples run in the tests of their libraries.
"""

import subprocess
from pathlib import Path

import pytest
from pages import COMMANDS, ROOT, RUST_PROGRAMS, Shell, blocks, until

RELEASE = (ROOT / "tests/releases").read_text("utf-8").split()[0]
RECEIPT = "receipt 7 sent to ada@example.org"
# The changelog's step for jobs that are read more than a day after their end.
RETENTION_STEP = [
    ("examples/workflows-python/order.py", "@jobs.job\n", '@jobs.job(retention="7d")\n'),
    ("examples/workflows-python/onboarding.py", "@first_release.job\n", '@first_release.job(retention="7d")\n'),
    ("examples/workflows-typescript/src/order.ts", '("fulfil");', '("fulfil", { retention: "7d" });'),
]


def git(*arguments):
    return subprocess.run(["git", "-C", ROOT, *arguments], stdout=subprocess.PIPE, check=True).stdout


def released_programs(directory, suffix):
    files = map(Path, git("ls-tree", "--name-only", f"{RELEASE}:{directory}").decode().split())
    names = [file.stem for file in files if file.suffix == suffix]
    assert names, directory
    return names


@pytest.fixture
def shell(folder):
    """A shell in a folder that has the README and the examples of the release."""
    subprocess.run(["tar", "-x", "-C", folder], input=git("archive", RELEASE, "README.md", "examples"), check=True)
    for path, old, new in RETENTION_STEP:
        (folder / path).write_text((folder / path).read_text("utf-8").replace(old, new), "utf-8")
    with Shell(folder, COMMANDS) as shell:
        yield shell


def assert_prints(process, line):
    until(lambda: line in process.stdout.read_text() or process.child.poll() is not None, process.log)
    assert line in process.stdout.read_text().splitlines(), process.log()


@pytest.mark.parametrize("version", ["current", "released"])
@pytest.mark.parametrize("language", ["python", "ts", "rust"])
def test_readme_program_prints_its_result(language, version, shell):
    readme = (ROOT if version == "current" else shell.folder) / "README.md"
    shell.start("windlass dev --ephemeral", shell.http)
    for block in blocks(readme):
        if block.file:
            (shell.folder / block.file).write_text(block.text)

    def start(beginning):
        (line,) = (line for line in readme.read_text("utf-8").splitlines() if line.startswith(beginning))
        return shell.start(line.removesuffix("&"))

    if language == "python":
        start("windlass-worker ")
        assert_prints(start("python -c "), RECEIPT)
    elif language == "ts":
        assert_prints(start("npx tsx "), RECEIPT)
    else:
        command = "guide readme" if version == "current" else "released"
        assert "sent to ada@example.org\n" in shell.run(f"WINDLASS_EXAMPLE=readme {RUST_PROGRAMS}/{command}")


@pytest.mark.parametrize("name", released_programs("examples", ".rs"))
def test_released_rust_example_passes(name, shell, start_database):
    if name == "three_nodes":
        shell.env["WINDLASS_EXAMPLE_DATABASE"] = start_database()
    # Without the variable, each example starts its own server.
    shell.run(f"env -u WINDLASS_SERVER WINDLASS_EXAMPLE={name} {RUST_PROGRAMS}/released")


@pytest.mark.parametrize("name", released_programs("examples/workflows-python", ".py"))
def test_released_python_workflow_passes(name, shell):
    shell.run(f"python examples/workflows-python/{name}.py")


@pytest.mark.parametrize("name", ["django", "fastapi"])
def test_released_python_application_passes_its_tests(name, shell):
    shell.run(f"cd examples/{name} && python -m pytest -p no:cacheprovider")


def test_released_typescript_workflows_pass(shell):
    shell.run("cd examples/workflows-typescript && tsc")
    for name in released_programs("examples/workflows-typescript/src", ".ts"):
        shell.run(f"node dist/{name}.js")


def test_released_express_application_passes_its_tests(shell):
    shell.run("cd examples/express && npm run build && npm test")


@pytest.mark.parametrize(("language", "suffix", "command"), [("python", "py", "python -u"), ("ts", "ts", "tsx")])
def test_released_one_file_client_publishes_and_handles_a_message(language, suffix, command, shell):
    clients = shell.folder / "examples/clients"
    (program,) = (it.text for it in blocks(clients / "README.md") if it.language == language and ".publish(" in it.text)
    for name, text in ("app", program), ("windlass", (clients / f"windlass.{suffix}").read_text("utf-8")):
        (shell.folder / f"{name}.{suffix}").write_text(text.replace(":7420", f":{shell.http}"), "utf-8")
    shell.start("windlass dev --ephemeral", shell.http)
    assert_prints(shell.start(f"{command} app.{suffix}"), "orders.eu.created 250")
