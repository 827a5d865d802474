"""The package has no import cycle, a producer loads no worker, and a worker patches only what the manual lists."""

import ast
import graphlib
import importlib.util
import re
import subprocess
import sys
from pathlib import Path

import pytest
from support import DEADLINE

SOURCE = Path(__file__).parent.parent / "src"


def test_modules_have_no_import_cycle():
    """Imports inside functions and under `TYPE_CHECKING` count too."""
    files = {".".join(it.relative_to(SOURCE).with_suffix("").parts): it for it in SOURCE.rglob("*.py")}
    graph = {name.removesuffix(".__init__"): set() for name in files}
    for name, file in files.items():
        imported = graph[name.removesuffix(".__init__")]
        for node in ast.walk(ast.parse(file.read_text())):
            if isinstance(node, ast.Import):
                imported.update(it.name for it in node.names)
            elif isinstance(node, ast.ImportFrom):
                base = importlib.util.resolve_name("." * node.level + (node.module or ""), name.rpartition(".")[0])
                imported.update(f"{base}.{it.name}" if f"{base}.{it.name}" in graph else base for it in node.names)
    assert "windlass_queue._app" in graph["windlass_queue"]
    graphlib.TopologicalSorter(graph).prepare()


PRODUCER = """
import sys
import windlass_queue

jobs = windlass_queue.Windlass(sys.argv[1], timeout=60)
jobs.job(kind="echo")(lambda text: text).enqueue("a")
assert set(windlass_queue.__all__) <= set(dir(windlass_queue))
assert not hasattr(windlass_queue, "Unknown")
print(*sys.modules)
from windlass_queue import *

assert isinstance(jobs.worker(), Worker)
"""


def test_producer_loads_neither_the_worker_nor_the_steps_and_can_import_every_name(server):
    modules = subprocess.check_output([sys.executable, "-c", PRODUCER, server.url], text=True, timeout=DEADLINE).split()
    folders = {name.split(".")[1] for name in modules if name.startswith("windlass_queue.")}
    assert "_client" in folders
    assert not folders & {"_checks", "_execution", "_patches", "_steps", "_supervisor", "_worker"}


@pytest.mark.parametrize("flag", ["--concurrency=1", "--no-patches", "--checks"])
def test_manual_lists_the_functions_that_a_worker_replaces(jobs, server, start_worker, flag):
    start_worker(server, "apps.patched:jobs", flag)
    replaced, has_checks = jobs.job(kind="replaced")(lambda: None).enqueue().result(2 * DEADLINE)
    page = (SOURCE / "../../../docs/reference/python-worker.md").read_text()
    section = page.partition("## Patches")[2].partition("\n## ")[0]
    assert has_checks == ("Cursor.execute" in replaced) == (flag == "--checks")
    if not has_checks:
        listed = re.findall(r"`([\w.]+)`", "".join(re.findall(r"(?m)^\| `[^|]*", section)))
        assert replaced == ([] if flag == "--no-patches" else sorted(listed))
