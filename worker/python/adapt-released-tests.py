"""Updates the private names in the tests of 0.1.1 and 0.1.2: `python adapt-released-tests.py FILE...`.

Some tests import private modules, for example to lower a limit. Their assertions are not changed.
"""

import re
import sys
from pathlib import Path

MODULES = {
    "_backend": "_client.backend",
    "_children_digest": "_steps.children_digest",
    "_codec": "_values.codec",
    "_flows": "_client.flows",
    "_handler_errors": "_core.handler_errors",
    "_handlers": "_declarations.handlers",
    "_http": "_transport.connection",
    "_job": "_execution.job",
    "_json": "_transport.parsing",
    "_members": "_workflows.members",
    "_merger": "_client.merger",
    "_node": "_transport.node",
    "_options": "_core.options",
    "_outages": "_transport.outages",
    "_outboxes": "_transactions.readers",
    "_outcome": "_execution.outcome",
    "_rendezvous": "_client.rendezvous",
    "_response": "_transport.response",
    "_spans": "_client.spans",
    "_statements": "_checks.statements",
    "_step_retries": "_steps.retries",
    "_step_scopes": "_steps.scopes",
    "_step_warnings": "_core.logs",
    "_steps": "_steps.engine",
    "_watcher": "_client.watcher",
}
#: Regular expressions and their replacements, for names that have changed or moved to another module.
NAMES = {
    r"_http import Settings": "_transport.settings import Settings",
    r"_worker.deliveries import parse_fetched": "_transport import parse_response as parse_fetched",
    r"_job import Job": "_core import RunningJob",
    r"return Job\((delivery \| \{)(.*)\)": r'return RunningJob(\1"lease": "", \2, None)',
    r"Namespace\(_delivery=": "Namespace(delivery=",
    r'Job, "_can_notice_stop"': '"windlass_queue._core.RunningJob.can_notice_stop"',
    r'worker, "DECLARE_PAUSE"': '"windlass_queue._worker.declarer.DECLARE_PAUSE"',
    r"\.encode\((.*), refuses_used=True\)": r".encode_payload(\1, None)[0]",
    # The imitation of an older server must also lack the routes that were added after the release.
    r"/wake-on-cancel\$\|": "/wake-on-cancel$|/waits$|",
    # The scripted server has a race with its test.
    r"(connection.sendall\(script.response\)\s+if) script.closes": r"closes = script.closes; \1 closes",
    # A slow server would get copies of the counted requests.
    r"(by_queue_while_it_reads\(proxy, server)\):": (
        r'\1, monkeypatch):\n    monkeypatch.setattr("windlass_queue._transport.connection.SILENCE", DEADLINE)'
    ),
    r"_warned_kinds": "_warned",
    r"job\._flows\.steps\(job\)": "job._run.flows.steps(job._run)",
    r"job\._steps\.": "job._durable().run.",
    r"current_job\(\)\._(stop|is_worker_stopping)": r"current_job()._run.\1",
    r'SOURCE.glob\("_\[a-z\]\*.py"\)': '[*SOURCE.glob("_[a-z]*.py"), *SOURCE.glob("_*/*.py")]',
}


def split_import(statement: re.Match[str]) -> str:
    names = re.findall(r"\w+(?: as \w+)?", statement[1])
    public = ", ".join(name for name in names if name not in MODULES)
    lines = [f"import windlass_queue.{MODULES[name]} as {name}" for name in names if name in MODULES]
    return "\n".join([*lines, f"from windlass_queue import {public}"]) if lines else statement[0]


for file in map(Path, sys.argv[1:]):
    text = file.read_text()
    for pattern, replacement in NAMES.items():
        text = re.sub(pattern, replacement, text)
    text = re.sub(r"(?<=windlass_queue\.)_\w+", lambda name: MODULES.get(name[0], name[0]), text)
    file.write_text(re.sub(r"(?m)^from windlass_queue import (\([^)]*\)|.*)", split_import, text))
