"""Follows the tutorials block by block, from the installation of the packages on.

A block that names a file in its first line is saved, and a `sh` block is run. A `text` block has lines that the command
before it must print, with `…` for any text.
"""

import re

import pytest
from pages import DIST, ROOT, Shell, blocks, free_port, is_open, until

# These commands change nothing, so they are repeated until the workers have done their part.
READS = re.compile(r"cat |(npx )?windlass \w+ list")


def has_lines(output, expected):
    """The width of columns does not matter."""
    patterns = (" *".join(map(re.escape, line.split())).replace("…", ".*") for line in expected.splitlines())
    return all(re.search(pattern, output) for pattern in patterns)


def check_output(shell, commands, expected):
    if READS.match(commands):
        until(
            lambda: has_lines(shell.run(commands, check=False), expected),
            lambda: shell.run(commands, check=False) + "".join(process.log() for process in shell.started),
        )
    else:
        output = shell.run(commands)
        assert has_lines(output, expected), output


@pytest.mark.parametrize("language", ["python", "typescript"])
def test_tutorial_works_as_pasted(language, tmp_path):
    page, web_port, running = blocks(ROOT / f"docs/start/tutorial-{language}.md"), free_port(), {}
    free_ports = {"8000": web_port, "7430": free_port(), "7431": free_port()}
    with Shell(tmp_path, []) as shell:
        ports = {"listens on port 7420": shell.http, f"listens on port {web_port}": web_port}
        for block, following in zip(page, [*page[1:], page[0]], strict=True):
            text = re.sub("|".join(free_ports), lambda port: str(free_ports[port[0]]), block.text)
            if block.file:
                with (shell.folder / block.file).open("a") as file:
                    file.write(text)
            elif "keep it running" in text:
                # The reader stops the earlier server, application or worker first.
                port = next((port for comment, port in ports.items() if comment in text), None)
                if port in running:
                    running[port].stop()
                    until(lambda port=port: not port or not is_open(port), running[port].log)
                running[port] = shell.start(text, port)
            elif "deploy/dist" in text:
                # The script `check` has packed an existing server.
                assert "--out ../shop/packages" in text
                (tmp_path / "shop/packages").unlink(missing_ok=True)
                (tmp_path / "shop/packages").symlink_to(DIST)
            elif block.language == "sh":
                check_output(shell, text, following.text if following.language == "text" else "")
            else:
                assert block.language == "text", block
        assert all(process.child.poll() is None for process in running.values())
        if language == "typescript":
            tsc = DIST / "../node_modules/.bin/tsc"
            flags = "--strict --noEmit --skipLibCheck --module nodenext --target esnext --allowImportingTsExtensions"
            shell.run(f"{tsc} {flags} --types node *.ts")
