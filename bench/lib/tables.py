"""Lays out the tables of docs/operations/benchmarks.md and the README."""

from collections.abc import Mapping, Sequence

from .figures import Figure, Rows, table

WORKLOADS = {
    "enq1": "enqueue singly, 1 producer",
    "enq16": "enqueue singly, 16 producers",
    "both16": "enqueue and run singly, 16 + 16",
    "bulk": "enqueue in batches",
    "drain": "run a backlog",
    "both": "enqueue and run in batches",
}
# The workloads in which all queues are compared.
COMMON = ["enq1", "both16", "bulk", "drain"]
PERCENTILES = {"p50_us": "p50", "p99_us": "p99"}
AMQP_RATES = {
    "confirm": "publish, 1 producer that waits for each confirm",
    "publish": "publish, 4 producers with 500 unconfirmed messages each",
    "consume": "consume, 4 consumers with a prefetch of 500",
    "both": "publish and consume, 2 + 2",
    "fanout": "publish to 3 queues and consume, 2 + 3",
}
AMQP_LATENCIES = {"idle": "latency at 200 messages/s", "busy": "latency at 5,000 messages/s"}


def beside(system: Rows, own: Rows, test: str, key: str = "rate") -> str:
    """Formats a figure, in bold if it is better than that of Windlass."""
    figure, base = system.figure(test, key), own.figure(test, key)
    if not (figure and base):
        return figure.text()
    return figure.text(bold=figure.median > base.median if key == "rate" else figure.median < base.median)


def by_system(rows: Rows, own: Rows, labels: Mapping[str, str], columns: Mapping[str, tuple[str, str]]) -> str:
    """Returns a table with a row for each system. `columns` maps a heading to a test and a key of its records."""
    body = [
        [*map(system.label, labels.values()), *(beside(system, own, *column) for column in columns.values())]
        for system in rows.systems()
    ]
    return table([*labels, *columns], body)


def redis(rows: Rows) -> str:
    own, others = rows.where(peer="Windlass"), [rows.where(peer=peer) for peer in ("Redis list", "Redis stream")]

    def line(heading: str, test: str, key: str) -> list[str]:
        figures = [figure for other in others if (figure := other.figure(test, key))]
        best = (max if key == "rate" else min)(figures, key=lambda figure: figure.median, default=Figure([]))
        return [heading, *(beside(each, own, test, key) for each in (own, *others)), own.figure(test, key).ratio(best)]

    body = [line(heading, test, "rate") for test, heading in WORKLOADS.items()]
    body += [line(f"latency {name}, µs (lower is better)", "lat", key) for key, name in PERCENTILES.items()]
    body.append(line("time to the confirmation p50, µs (lower is better)", "lat", "put_p50_us"))
    return table(["jobs/s", "Windlass", "Redis list", "Redis stream", "Windlass ÷ the better Redis"], body)


def queues(rows: Rows, own: Rows, tests: Sequence[str] = COMMON, latency: bool = False) -> str:
    columns = {WORKLOADS[test]: (test, "rate") for test in tests}
    if latency:
        columns["latency p50, µs"] = ("lat", "p50_us")
    return by_system(rows, own, {"jobs/s": "peer", "setting": "setting"}, columns)


def slots_and_groups(own: Rows) -> str:
    def cell(test: str) -> str:
        return "[first table](#benchmarks)" if test in WORKLOADS else own.figure(test).text()

    def share(test: str, base: str) -> str:
        return own.figure(test).ratio(own.figure(base))

    slots = {"16 (the Rust default)": "slots16", "16 with `prefetch`": "prefetch", "256": "slots256", "8,000": "drain"}
    groups = {
        WORKLOADS["bulk"]: ("bulk", "groups_bulk"),
        "run a backlog after a restart, 256 slots": ("restarted", "groups_drain"),
    }
    first = [[name, cell(test), share(test, "drain")] for name, test in slots.items()]
    second = [[name, cell(plain), cell(test), share(test, plain)] for name, (plain, test) in groups.items()]
    return (
        table(["slots of one worker", "run a backlog, jobs/s", "ratio to 8,000 slots"], first)
        + "\n\n"
        + table(["jobs/s", "no groups", "1,000 groups", "ratio"], second)
    )


def packages(rows: Rows) -> str:
    headings = {"enq1": WORKLOADS["enq1"], "callers": "enqueue singly, 32 callers", "drain": WORKLOADS["drain"]}
    columns = {heading: (test, "rate") for test, heading in headings.items()}
    parts = []
    for language in ("Python", "Node"):
        group = rows.where(language=language)
        labels = {f"{language}, jobs/s": "peer", "setting": "setting", "durable": "durable"}
        parts.append(by_system(group, group.where(peer="Windlass"), labels, columns))
    if rows.where(test="aenqueue").records:
        parts.append(single_enqueues(rows))
    return "\n\n".join(parts)


def single_enqueues(rows: Rows) -> str:
    """Compares each way to enqueue one job with Dramatiq or BullMQ on a Redis that syncs."""
    lines = [
        ("TypeScript, `enqueue`", "Node", "enq1", "BullMQ"),
        ("Python, `enqueue`", "Python", "enq1", "Dramatiq"),
        ("Python, `enqueue` of a model", "Python", "model", "Dramatiq"),
        ("Python, `aenqueue`", "Python", "aenqueue", "Dramatiq"),
    ]
    body = []
    for heading, language, test, peer in lines:
        own = rows.where(peer="Windlass", language=language).figure(test)
        other = rows.where(peer=peer, durable=True).figure("enq1")
        body.append([heading, own.text(), f"{peer}: {other.text()}", own.ratio(other)])
    return table(["one producer, jobs/s", "Windlass", "the peer, with a Redis that syncs", "Windlass ÷ the peer"], body)


def workflows(rows: Rows) -> str:
    columns = {"steps or chained jobs per second": ("links", "rate"), "one workflow of length 100, ms": ("long", "ms")}
    return by_system(rows.where(part="workflows"), Rows([]), {"system": "peer", "form": "setting"}, columns)


def batches(rows: Rows) -> str:
    columns = {"enqueue and run, jobs/s": ("both", "rate")}
    return by_system(rows.where(part="batch"), Rows([]), {"over HTTP, embedded store": "setting"}, columns)


def streams(rows: Rows) -> str:
    columns = {
        "publish singly, 1 producer": ("single", "rate"),
        "publish in batches, 8 producers": ("batches", "rate"),
        "replay, 1 reader": ("replay", "rate"),
        "deliveries to 100 readers": ("follow", "rate"),
        "latency p50 with 100 readers, µs": ("lat", "p50_us"),
    }
    labels = {"messages/s": "peer", "setting": "setting", "durable": "durable"}
    return by_system(rows, rows.where(peer="Windlass"), labels, columns)


def amqp(rows: Rows) -> str:
    own, other = rows.where(peer="Windlass"), rows.where(peer="RabbitMQ")
    lines = [(heading, test, "rate") for test, heading in AMQP_RATES.items()]
    for test, heading in AMQP_LATENCIES.items():
        lines += [(f"{heading}, {name}, µs (lower is better)", test, key) for key, name in PERCENTILES.items()]
    body = [
        [heading, own.figure(test, key).text(), beside(other, own, test, key), own.figure(test, key).ratio(other.figure(test, key))]
        for heading, test, key in lines
        if rows.where(test=test).records
    ]
    return table(["messages/s", "Windlass", "RabbitMQ", "Windlass ÷ RabbitMQ"], body)


def nodes(rows: Rows) -> str:
    counts = sorted({record["nodes"] for record in rows.records if "nodes" in record}) or [1]
    body = []
    for system in rows.systems():
        for test, name in (("single", "singly"), ("batches", "in batches of 200")):
            figures = [system.where(nodes=count).figure(test) for count in counts]
            body.append([system.label("setting"), name, *(each.text() for each in figures), figures[-1].ratio(figures[0])])
    heads = [f"{count} node{'s' if count > 1 else ''}" for count in counts]
    return table(["jobs/s", "enqueue and run", *heads, f"{heads[-1]} ÷ {heads[0]}"], body)


def headlines(rows: Rows, libraries: Rows, postgres: Rows) -> str:
    """Compares single jobs in Python and Node with their peers, and then lists the rates of Rust clients."""
    columns = {"enqueue, 1 caller": "enq1", "enqueue, 32 callers": "callers", "run a backlog": "drain"}
    body = []
    for language in ("Python", "Node"):
        group = libraries.where(language=language, durable=True)
        for system in group.systems():
            cells = (system.figure(test).brief() for test in columns.values())
            body.append([f"{language}: {system.label('peer')}", *cells])
    own, shared = rows.where(peer="Windlass"), postgres.where(peer="Windlass, PostgreSQL")
    rates = {
        "enqueue, 1 caller": "enq1",
        "enqueue and run, 16 callers, 16 workers": "both16",
        "enqueue batches of 1,000, 16 callers": "bulk",
    }
    stores = [
        [name, *(store.figure(test).brief() for test in rates.values())]
        for name, store in (("Rust: embedded store", own), ("Rust: PostgreSQL", shared))
    ]
    latency = (
        f"At 200 jobs/s, a Rust handler starts {own.figure('lat', 'p50_us').brief()} µs after the call, "
        f"and the confirmation follows at {own.figure('lat', 'put_p50_us').brief()} µs."
    )
    return "\n\n".join([table(["jobs/s", *columns], body), table(["jobs/s", *rates], stores), latency])


def provenance(suites: Mapping[str, Rows]) -> str:
    """Lists the machine, command and versions of each suite."""
    machines: dict[str, list[str]] = {}
    body = []
    for name, rows in suites.items():
        if about := rows.about:
            machine = "{cpus} cores of {cpu}, {memory_gib} GiB, {system}, Linux {kernel}".format(**about["machine"])
            machines.setdefault(machine, []).append(name)
            versions = [(each["peer"].split(",")[0], each["version"]) for each in rows.records if each.get("version")]
            software = dict.fromkeys(" ".join(pair) for pair in [*versions, *about["versions"].items()])
            body.append([f"[{name}](../benchmarks/{name}.jsonl)", about["date"], f"`{about['command']}`", ", ".join(software)])
    parts = [f"Machine{' for ' + ', '.join(names) if len(machines) > 1 else ''}: {text}." for text, names in machines.items()]
    if disk := suites["redis"].about.get("disk"):
        parts.append(
            f"Disk: appending 4 KiB with `fdatasync` takes {disk['fdatasync_us']} µs, "
            f"and overwriting takes {disk['fdatasync_recycled_us']} µs (medians)."
        )
    return "\n\n".join([*parts, table(["suite", "date", "command", "versions"], body)])
