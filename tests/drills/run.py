"""Runs incident drills. Exits with 1 if one fails, and then keeps its logs and its ledger."""

import argparse
import contextlib
import itertools
import os
import shutil
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from drill import Drill
from incidents import INCIDENTS
from producer import QUEUE, Producer
from servers import Violation
from workers import ROOT


def run(names: tuple[str, ...], binary: Path, seed: int, alerts: bool, balancer: bool) -> bool:
    title, needs = " + ".join(names), {need for name in names if (need := INCIDENTS[name].need)}
    if {"cluster", "small disk"} <= needs:
        return True  # With PostgreSQL, a full disk is a database outage.
    if "small disk" in needs and os.geteuid() != 0:
        print(f"SKIP({title}): mounting a small disk needs root")
        return True
    directory, started = Path(tempfile.mkdtemp(prefix="windlass-drill-")), time.monotonic()
    directory.chmod(0o755)  # PostgreSQL runs under its own account.
    try:
        with contextlib.ExitStack() as stack, ThreadPoolExecutor() as threads:
            drill = Drill(stack, binary, directory, needs | {"balancer"} if balancer else needs, seed)
            drill.awaits_alerts = alerts
            drill.open_shop()
            drill.servers.request("PUT", f"/queues/{QUEUE}/alerts", {"off": True})
            producer = Producer(drill.urls)
            stack.callback(producer.stop)
            happening = []
            for name in names:
                time.sleep(drill.random.uniform(0.3, 1))
                happening.append(threads.submit(INCIDENTS[name].happen, drill))
            for incident in happening:
                incident.result()
            jobs, pause = drill.check(), producer.longest_pause()
            producer.stop()
            if alerts:
                drill.check_alerts(any(INCIDENTS[name].needs_person for name in names))
    except Violation as violation:
        print(f"{title}: FAILED with seed {seed}; see {directory}\n{violation}", flush=True)
        return False
    shutil.rmtree(directory)
    print(f"{title}: {jobs} jobs, longest pause {pause:.2f} s, ok after {time.monotonic() - started:.0f} s", flush=True)
    return True


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("incidents", nargs="*", help=f"by default all: {', '.join(INCIDENTS)}")
    parser.add_argument("--pairs", action="store_true", help="run each pair of the incidents together")
    parser.add_argument("--alerts", action="store_true", help="check the messages of single incidents, which takes minutes")
    parser.add_argument("--balancer", action="store_true", help="connect the workers and the producer through HAProxy")
    parser.add_argument("--binary", type=Path, default=ROOT / "target/ci/windlass-under-test", help="the server")
    parser.add_argument("--seed", type=int, default=int(os.environ.get("WINDLASS_SEED", "1")))
    arguments = parser.parse_args()
    if unknown := set(arguments.incidents) - set(INCIDENTS):
        parser.error(f"there is no incident {min(unknown)}")
    chosen = [name for name in INCIDENTS if name in (arguments.incidents or INCIDENTS)]
    chosen = [name for name in chosen if not (arguments.pairs and INCIDENTS[name].is_alone)]
    drills = itertools.combinations(chosen, 2 if arguments.pairs else 1)
    options = arguments.binary.resolve(), arguments.seed, arguments.alerts, arguments.balancer
    results = [run(names, *options) for names in drills]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
