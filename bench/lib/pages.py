"""Fills the marked regions of docs/operations/benchmarks.md and the README from the stored results."""

from collections.abc import Iterator, Mapping
from pathlib import Path

from . import overview, results, tables
from .figures import MARK, ROUNDS, SECONDS, Rows

# Each published suite with its command. It is stored in docs/benchmarks/NAME.jsonl.
SUITES = {
    "redis": "compare --suite redis",
    "queues": "compare --suite queues",
    "postgres": "compare --suite postgres",
    "packages": "compare --packages",
    "workflows": "workflows",
    "streams": "streams",
    "amqp": "amqp --tests confirm,publish,consume,both,idle",
    "nodes": "nodes",
}
FOOTNOTE = f"{MARK} Unreliable: fewer than {ROUNDS} rounds, or a round shorter than {SECONDS} s."


def load(root: Path) -> dict[str, Rows]:
    return {name: Rows(results.load(root / "docs" / "benchmarks" / f"{name}.jsonl")) for name in SUITES}


def fill(path: Path, regions: Mapping[str, str]) -> str:
    """Returns the text of a page with new contents between `<!-- NAME -->` and `<!-- /NAME -->`."""
    page = path.read_text()
    for name, text in regions.items():
        first, last = f"<!-- {name} -->", f"<!-- /{name} -->"
        head, _, rest = page.partition(first)
        _, found, tail = rest.partition(last)
        if not found:
            raise SystemExit(f"{path}: the marks {first} and {last} are missing; the figures go between them")
        page = "\n\n".join([head + first, text.strip(), *([FOOTNOTE] if MARK in text else []), last + tail])
    return page


def render(root: Path, suites: Mapping[str, Rows]) -> dict[Path, str]:
    """Returns the contents that each generated file should have."""
    own, queues, postgres = suites["redis"].where(peer="Windlass"), suites["queues"], suites["postgres"]
    regions = {
        "redis": tables.redis(suites["redis"]),
        "durable": tables.queues(queues.where(durable=True), own),
        "not-durable": tables.queues(queues.where(durable=False), own, ["enq1", "enq16", "both16", "bulk", "drain"], latency=True),
        "postgres": tables.queues(postgres, postgres.where(peer="Windlass, PostgreSQL")),
        "slots-and-groups": tables.slots_and_groups(own),
        "packages": tables.packages(suites["packages"]),
        "workflows": tables.workflows(suites["workflows"]),
        "batches": tables.batches(suites["workflows"]),
        "streams": tables.streams(suites["streams"]),
        "amqp": tables.amqp(suites["amqp"]),
        "nodes": tables.nodes(suites["nodes"]),
        "provenance": tables.provenance(suites),
    }
    durable = Rows([*suites["redis"].records, *queues.records, *postgres.records]).where(durable=True)
    page, readme = root / "docs" / "operations" / "benchmarks.md", root / "README.md"
    return {
        page: fill(page, regions),
        readme: fill(readme, {"headlines": tables.headlines(suites["redis"], suites["packages"], postgres)}),
        root / "docs" / "benchmarks" / "overview.svg": overview.draw(durable),
    }


def warnings(suites: Mapping[str, Rows]) -> Iterator[str]:
    """Yields the reasons to repeat a suite."""
    for name, rows in suites.items():
        if not rows.records:
            yield f"{name}: not measured"
        for record in rows.records:
            where = f"{name}: {record['peer']} ({record['setting']}), {record['test'] or 'set-up'}"
            same = rows.where(**{key: record.get(key) for key in ("peer", "setting", "language", "nodes")})
            if "error" in record:
                yield f"{where}: {record['error']}"
            elif same.figure(record["test"], "ms" if "ms" in record else "rate").mark:
                yield f"{where}: too few rounds, or a round that is too short"
