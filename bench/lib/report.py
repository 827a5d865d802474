"""The report of an unpublished run of `bench/compare`: medians, with the cores, memory and disk behind them."""

import statistics

from . import pages, results
from .figures import table as _table
from .peers import TESTS

# Cores that processes beside server and load may use before the run is not to be trusted.
OTHERS = 0.4
# Share of such runs from which on the page says so above everything else.
DISTURBED_MAX = 0.05


def read(path):
    """The records of a run: (about the run, measured, Windlass alone)."""
    about, measured, alone = {}, [], []
    for record in results.load(path):
        kind = record.get("record")
        if kind == "about":
            about.update(record)
        elif kind == "measured":
            measured.append(record)
        elif kind == "alone":
            alone.append(record)
    if not measured:
        raise SystemExit(f"{path}: there is no measured record in it")
    return about, measured, alone


def medians(measured, config):
    """One row per peer with this config, Windlass first: tests to medians, and what is known of the peer."""
    rows = {}
    for record in measured:
        if config in record["configs"]:
            rows.setdefault(record["peer"], []).append(record)
    table = []
    for peer, records in rows.items():
        row = {"peer": peer, "tests": {}, **{key: records[0].get(key) for key in ("setting", "durable", "version", "missing")}}
        for test in TESTS:
            good = [r for r in records if r.get("test") == test and "error" not in r and r.get("n")]
            if good:
                row["tests"][test] = _median(good)
        failed = [{"error": "no job arrived in time", **r} for r in records if r.get("error") or "n" in r and not r["n"]]
        row["failed"] = {r["test"]: r["error"] for r in failed if r.get("test") in TESTS and r["test"] not in row["tests"]}
        # What could not be installed stands in a list of its own.
        if row["tests"] or row["failed"]:
            table.append(row)
    return sorted(table, key=lambda row: row["peer"] != "Windlass")


def _median(records):
    keys = ("rate", "p50_us", "p99_us", "p999_us", "memory_mb", "disk_mb", "server_cores", "client_cores", "machine_cores")
    middle = {"runs": len(records)}
    for key in keys:
        values = [record[key] for record in records if record.get(key) is not None]
        if values:
            middle[key] = statistics.median(values)
    return middle


def disturbed(measured):
    """How many runs shared the machine with other work, and of how many."""
    runs = [r for r in measured if "machine_cores" in r and not r.get("error")]
    bad = [r for r in runs if r["machine_cores"] - (r["server_cores"] or 0) - (r["client_cores"] or 0) > OTHERS]
    return len(bad), len(runs)


def number(value):
    return f"{value:,.0f}"


def microseconds(value):
    return f"{value:,.0f} µs" if value < 1000 else f"{value / 1000:,.1f} ms"


def _side_by_side(rows, among=None):
    """Rates and latencies; the best of each column is bold, or the best of the rows in `among`."""
    tests = [test for test in TESTS if any(test in row["tests"] for row in rows)]
    best = {}
    for test in tests:
        runs = [row["tests"][test] for row in among or rows if test in row["tests"]]
        best[test] = min(run["p50_us"] for run in runs) if test == "lat" else max(run["rate"] for run in runs)
    body = []
    for row in rows:
        cells = [row["peer"], row["setting"]]
        for test in tests:
            run = row["tests"].get(test)
            if run is None:
                cells.append("failed" if test in row["failed"] else "–")
                continue
            value = run["p50_us"] if test == "lat" else run["rate"]
            text = f"{microseconds(run['p50_us'])} / {microseconds(run['p99_us'])}" if test == "lat" else number(value)
            cells.append(f"**{text}**" if value == best[test] else text)
        body.append(cells)
    heads = ["", "setting"] + [TESTS[test][0] + (" (p50 / p99)" if test == "lat" else "") for test in tests]
    return _table(heads, body)


def _resources(rows):
    """Cores that server and load kept busy, and what the server held after the batches."""
    tests = [test for test in ("enq1", "enq16", "bulk", "drain", "both16") if any(test in row["tests"] for row in rows)]
    body = []
    for row in rows:
        cells = [row["peer"], "yes" if row["durable"] else "no"]
        for test in tests:
            run = row["tests"].get(test)
            cells.append(f"{run.get('server_cores', 0):.1f} + {run.get('client_cores', 0):.1f}" if run else "–")
        run = row["tests"].get("bulk", {})
        cells.append(f"{number(run['memory_mb'])} MB" if "memory_mb" in run else "–")
        # The files of a database are not counted for Windlass.
        counted = "disk_mb" in run and (run["disk_mb"] or not row["setting"].startswith("PostgreSQL"))
        cells.append(f"{number(run['disk_mb'])} MB" if counted else "–")
        body.append(cells)
    heads = ["", "durable"] + [TESTS[test][0] for test in tests] + ["memory after batches", "disk after batches"]
    return _table(heads, body)


def _workloads():
    return _table(["workload", "method"], [[name, method] for name, method in TESTS.values()])


def _alone(alone):
    body = []
    for line in alone:
        if "error" in line:
            body.append([line["name"], "failed: " + line["error"]] + ["–"] * 6)
            continue
        latency = line.get("latency") or {}
        cores = lambda key: "–" if line.get(key) is None else f"{line[key]:.2f}"
        body.append(
            [
                line["phase"],
                number(line["jobs"]),
                f"{line['seconds']:.2f}",
                number(line["jobs_per_second"]) if line["name"] not in ("backlog_restart", "backlog_page", "connections_idle") else "–",
                " / ".join(microseconds(latency[key]) for key in ("p50_us", "p99_us", "p999_us")) if latency else "–",
                f"{cores('server_cores')} + {cores('client_cores')}",
                f"{(line.get('server_rss_bytes') or 0) / 1e6:,.0f} MB",
                f"{(line.get('disk_bytes') or 0) / 1e6:,.0f} MB",
            ]
        )
    heads = ["", "jobs", "seconds", "jobs/s", "p50 / p99 / p99.9", "cores: server + load", "memory", "disk"]
    return _table(heads, body)


def _picture(folder, name, text):
    """The picture for the reader's colours; nothing when it was not drawn."""
    if not (folder / f"{name}-light.png").exists():
        return ""
    place = f"{folder.name}/{name}"
    return (
        "<picture>\n"
        f'  <source media="(prefers-color-scheme: dark)" srcset="{place}-dark.png">\n'
        f'  <img src="{place}-light.png" alt="{text}">\n'
        "</picture>\n\n"
    )


def _about(about, rows):
    machine, disk = about.get("machine", {}), about.get("disk", {})
    lines = [
        f"- Machine: {machine.get('cpus')} × {machine.get('cpu')}, {machine.get('memory_gib')} GiB, {machine.get('system')}, "
        f"Linux {machine.get('kernel')}",
    ]
    if disk.get("fdatasync_recycled_per_second"):
        lines.append(
            f"- Disk: 4 KiB appended and `fdatasync` {disk['fdatasync_us']} µs (median); over blocks that were written before "
            f"{disk['fdatasync_recycled_us']} µs, {number(disk['fdatasync_recycled_per_second'])}/s. No durable queue can confirm more "
            "to one producer that waits for each confirmation."
        )
    bound = disk.get("bound")
    if bound:
        lines.append(
            f"- Baseline: a server that only receives, writes, calls `fdatasync` and answers confirms "
            f"{number(bound['one_per_second'])}/s to one producer that waits for each and {number(bound['many_per_second'])} "
            f"to sixteen, and takes {bound['idle_us']} µs at 200/s."
        )
    lines.append(f"- Command: `{about.get('command', 'bench/compare')}`")
    versions = sorted({f"{row['peer']} {row['version']}" for row in rows if row.get("version")})
    lines.append(f"- Versions: {'; '.join(versions)}")
    return "\n".join(lines)


def figures(about, measured, alone, folder):
    """Returns the whole report."""
    durable, default = medians(measured, "durable"), medians(measured, "default")
    parts = [_about(about, durable + default), _workloads()]
    bad, runs = disturbed(measured)
    if bad > runs * DISTURBED_MAX:
        parts.append(
            f"**Other work disturbed {bad} of {runs} runs of this record, more than {OTHERS} cores of it. Measure again on a quiet "
            "machine before you use a figure.**"
        )
    parts.append("### Durable settings\n")
    parts.append(
        "Jobs per second. A confirmed job survives a power cut. Bold: the best of the column.\n\n"
        + _picture(folder, "durable", "Rates in durable settings, as multiples of Windlass")
        + _side_by_side(durable)
    )
    weaker = [row for row in default if not row["durable"]]
    if weaker:
        parts.append("### Default settings\n")
        safe = sorted({row["peer"] for row in default if row["durable"]})
        parts.append(
            "These queues may lose confirmed jobs in a power cut. Durable by default, with their rows in the table above: "
            f"{'; '.join(safe)}.\n\n"
            + _picture(folder, "default", "Rates in default settings, as multiples of Windlass")
            + _side_by_side(weaker, default)
        )
    parts.append("### CPU, memory and disk\n")
    parts.append(
        "Cores that server and load kept busy (server + load). If their sum is near the number of cores, the machine is the limit; if one "
        "of them is near 1, that process; otherwise the disk, or processes that wait for each other.\n\n" + _resources(durable + weaker)
    )
    if alone:
        parts.append("### Windlass alone\n")
        parts.append(_alone(alone))
        series = _picture(folder, "series", "The largest backlog over time: jobs, memory, disk")
        if series:
            parts.append(series.strip())
    missing = [r for r in measured if r.get("missing")]
    if missing:
        lines = [f"- {r['peer']} ({r['setting']}): {r['missing']}" for r in missing]
        parts.append("### Not measured\n")
        parts.append("\n".join(lines))
    failed = [(row, test, why) for row in durable + default for test, why in row["failed"].items()]
    if failed:
        lines = {f"- {row['peer']} ({row['setting']}), {TESTS[test][0]}: {why}" for row, test, why in failed if test in TESTS}
        parts.append("Failed runs:\n\n" + "\n".join(sorted(lines)))
    return "\n\n".join(part.strip("\n") for part in parts) + "\n"


def write(path, text, region="figures"):
    """Puts the figures between the marks of the page, which is created if it does not exist."""
    if not path.exists():
        path.write_text(f"# Benchmarks\n\n<!-- {region} -->\n<!-- /{region} -->\n")
    path.write_text(pages.fill(path, {region: text}))
