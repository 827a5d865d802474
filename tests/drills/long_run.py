"""Runs the shop at a steady load with an incident every few minutes, and checks that nothing grows.

The store is encrypted, alerts are sent, jobs emit output and draw from a budget, and customers are erased. A single
server has a continuous backup, which must be complete at the end. Afterwards it restarts the servers with a clock a
year ahead, and checks that everything has expired. Exits with 1 if a check fails, and then keeps its logs, its ledger
and its measurements.
"""

import argparse
import collections
import contextlib
import itertools
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from census import census, leftovers
from drill import Drill
from erasures import Erasures
from incidents import INCIDENTS
from levels import Levels
from servers import Node, Violation, until
from steady_load import SteadyLoad
from workers import ROOT

#: The incidents that can happen again and again.
REPEATABLE = ["crashing-job", "killed-worker", "suspended-node", "blocking-job", "deployment"]


def cause_incidents(drill: Drill, options: argparse.Namespace, stop: threading.Event) -> None:
    began, seconds = time.monotonic(), options.minutes * 60
    names = itertools.cycle(["killed-node", *REPEATABLE] + ["database-outage"] * options.cluster)
    while (passed := time.monotonic() - began) + options.pause < seconds:
        if stop.wait(options.pause):
            return
        name = next(names)
        # A restart would hide a leak, so nodes are killed only while the levels are still rising.
        if name != "killed-node" or passed < seconds / 4:
            print(f"minute {(time.monotonic() - began) / 60:.0f}: {name}", flush=True)
            INCIDENTS[name].happen(drill)
    stop.wait(max(began + seconds - time.monotonic(), 0))


def restore_backup(drill: Drill, binary: Path, directory: Path) -> list[str]:
    """Restores the continuous backup beside the server, and returns the findings."""
    servers, restored = drill.servers, directory / "restored"
    (server,) = servers.nodes
    last = servers.request("POST", "/jobs", {"queue": "rust", "kind": "send", "payload": 0, "delay_ms": 3_600_000})
    # A stop sends the remaining changes.
    server.process.terminate()
    server.process.wait()
    result = servers.command("backup", str(restored), "--from", str(servers.backup), *servers.keys)
    server.start()
    servers.request("POST", f"/jobs/{last['id']}/cancel")
    if result.returncode != 0:
        return [f"the restore has failed: {result.stdout}{result.stderr}"]
    copy = Node(binary, directory, "restored", ["--data-dir", str(restored), *servers.keys])
    try:
        return [] if copy.request("GET", f"/jobs/{last['id']}", None) else ["the restored server does not answer"]
    finally:
        copy.kill()


def restart_a_year_ahead(drill: Drill, erasures: Erasures) -> list[str]:
    """Returns what is left in the store and should have expired."""
    drill.workers.close()
    before, erased = census(drill.servers), len(erasures.states())
    # The command would stay the parent of the server, so only its variables are used.
    library = subprocess.check_output(["faketime", "-m", "-f", "+0", "printenv", "LD_PRELOAD"], text=True).strip()
    # The id of a dead job is remembered from the time of its deletion, so it expires only at the second restart.
    # The scan that follows that restart keeps it, because the jump is not accepted yet. The third restart removes it.
    # By then, a copy from the first restart is older than the three days that the backup keeps, and replaces all others.
    for days in 366, 370, 370:
        for node in drill.servers.nodes:
            node.process.terminate()
            node.process.wait()
        for node in drill.servers.nodes:
            node.start(LD_PRELOAD=library, FAKETIME=f"+{days}d", FAKETIME_DONT_FAKE_MONOTONIC="1")
        # A server holds its deletions after such a jump.
        drill.servers.succeed("clock", "accept", "--yes")
        with contextlib.suppress(Violation):
            until("everything has expired", lambda: not leftovers(census(drill.servers), erased))
    after = census(drill.servers)
    with contextlib.suppress(Violation):
        until("all erasures are done", lambda: {*erasures.states()} <= {"done"})
    print(f"records: {before.total()} at the end, {after.total()} a year later", flush=True)
    print(f"erasures: {dict(collections.Counter(erasures.states()))}", flush=True)
    unfinished = [f"an erasure is still {state}" for state in {*erasures.states()} - {"done"}]
    return leftovers(after, erased) + unfinished


def run(directory: Path, options: argparse.Namespace) -> list[str]:
    with contextlib.ExitStack() as stack, ThreadPoolExecutor() as threads:
        binary = options.binary.resolve()
        drill = Drill(stack, binary, directory, {"encryption", "cluster" if options.cluster else "backup"}, options.seed)
        stop = threading.Event()
        load, levels = SteadyLoad(drill, options.seed), Levels(drill.servers, directory / "levels.csv")
        erasures = Erasures(drill)
        tasks = (load.enqueue, load.place_orders, load.follow, erasures.run, levels.measure)
        running = [threads.submit(task, stop) for task in tasks]
        for task in running:
            task.add_done_callback(lambda _: stop.set())  # A task ends early only if it fails.
        try:
            cause_incidents(drill, options, stop)
        finally:
            stop.set()
        for task in running:
            task.result()
        findings = levels.check() + load.check() + erasures.findings
        print(f"alerts: {len(drill.servers.receiver.messages)} messages", flush=True)
        if not options.cluster:
            findings += restore_backup(drill, binary, directory)
        return findings + restart_a_year_ahead(drill, erasures)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--minutes", type=float, default=120, help="the levels need an hour to settle")
    parser.add_argument("--pause", type=float, default=180, help="the seconds between two incidents")
    parser.add_argument("--cluster", action="store_true", help="run three nodes on PostgreSQL instead of one server")
    parser.add_argument("--binary", type=Path, default=ROOT / "target/release/windlass", help="the server")
    parser.add_argument("--seed", type=int, default=int(os.environ.get("WINDLASS_SEED", "1")))
    arguments = parser.parse_args()
    # The ids that the load chooses would otherwise accumulate for a day.
    os.environ["WINDLASS_REMEMBER_IDS"] = "10m"
    directory = Path(tempfile.mkdtemp(prefix="windlass-long-run-"))
    directory.chmod(0o755)  # PostgreSQL runs under its own account.
    print(f"logs and measurements are in {directory}", flush=True)
    try:
        findings = run(directory, arguments)
    except Violation as violation:
        findings = [str(violation)]
    print("\n".join(["FAILED", *findings]) if findings else "ok")
    if not findings:
        shutil.rmtree(directory)
    return 1 if findings else 0


if __name__ == "__main__":
    sys.exit(main())
