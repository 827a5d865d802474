"""The incidents. Each one happens while the shop is busy, and returns when it is over."""

import contextlib
import dataclasses
import shutil
import signal
import time
from collections.abc import Callable

from drill import Drill
from servers import Violation, until
from workers import LANGUAGES

#: How long an incident lasts, in seconds. It exceeds a lease.
DURATION = 12
#: After the loss of a disk: the age from which a confirmed job must survive, and the longest downtime, in seconds.
LOSS_MAX, DOWNTIME_MAX = 3, 120


@dataclasses.dataclass(frozen=True)
class Incident:
    happen: Callable[[Drill], None]
    #: What the drill must be set up with: `cluster`, `small disk`, `backup` or `proxy`.
    need: str | None = None
    #: Whether it is left out of pairs, because its commands need the processes that other incidents stop.
    is_alone: bool = False
    #: Whether somebody must be told of it.
    needs_person: bool = False


def crash(drill: Drill) -> None:
    drill.enqueue([drill.job(language, "crash", 300) for language in LANGUAGES])


def block(drill: Drill) -> None:
    drill.enqueue([drill.job(language, "block", DURATION * 1000) for language in LANGUAGES])


def kill_owner(drill: Drill) -> None:
    owner = drill.servers.owner()
    owner.kill()
    time.sleep(DURATION / 2)
    owner.start()


def stop_owner(drill: Drill) -> None:
    owner = drill.servers.owner()
    owner.process.terminate()
    owner.process.wait()
    time.sleep(DURATION / 2)
    owner.start()


def suspend_owner(drill: Drill) -> None:
    owner = drill.servers.owner().process
    owner.send_signal(signal.SIGSTOP)
    time.sleep(DURATION)
    owner.send_signal(signal.SIGCONT)


def stop_database(drill: Drill) -> None:
    drill.servers.postgres.kill()
    time.sleep(DURATION)
    drill.await_alert()
    drill.servers.postgres.start()


def lose_last_node(drill: Drill) -> None:
    """One standby is drained and the other is in maintenance. One of them must take over all the same."""
    owner = drill.servers.owner()
    drained, maintained = (node for node in drill.servers.nodes if node is not owner)
    # With a second namespace, standbys can be drained.
    drill.servers.request("PUT", "/namespaces/other", {})
    drill.servers.succeed("node", "maintenance", maintained.name)
    drill.servers.succeed("node", "drain", drained.name, "--for", "1h")
    owner.kill()
    drill.servers.request("GET", "/queues")
    owner.start()
    until("the returned node owns the queues again", lambda: drill.servers.owner() is owner)


def back_up_during_outage(drill: Drill) -> None:
    backup = drill.servers.disk / "during-outage"
    drill.servers.postgres.kill()
    result = drill.servers.command("backup", str(backup), "--stall-timeout", "5s")
    drill.servers.postgres.start()
    if result.returncode == 0 or backup.exists():
        raise Violation(f"a backup without a database has left a result: {result.stdout}{result.stderr}")
    drill.servers.succeed("backup", str(backup))


def restore_namespace(drill: Drill) -> None:
    servers, backup = drill.servers, str(drill.servers.disk / "team")
    servers.request("PUT", "/namespaces/team", {"max_connections": 9})
    servers.succeed("job", "enqueue", "report", "--namespace", "team", "--unique")
    servers.succeed("backup", backup, "--namespace", "team")
    servers.succeed("namespace", "delete", "team", "--force", "--yes")
    servers.succeed("namespace", "restore", "team", backup)
    jobs = servers.succeed("job", "list", "--namespace", "team")
    if "report" not in jobs or servers.request("GET", "/namespaces/team")["max_connections"] != 9:
        raise Violation("the restored namespace lacks its job or its settings")


def break_proxy(drill: Drill) -> None:
    """The errors last less than a lease, because the server cannot tell a longer silence from a lost worker."""
    for error in (*drill.random.sample([302, 403, 404, 502], 4), None):
        for proxy in drill.proxies:
            proxy.error = error
        time.sleep(0.75)


def reach_quota(drill: Drill) -> None:
    """The quota stays reached. The schedules wait, and all accepted work must finish."""
    drill.servers.request("PUT", "/queues/ballast/alerts", {"off": True})
    drill.servers.request("POST", "/jobs", {"queue": "ballast", "kind": "none", "payload": "x" * 2_000_000})
    drill.servers.request("PUT", "/namespaces/default", {"max_bytes": 1 << 20})


def fill_disk(drill: Drill) -> None:
    ballast = drill.servers.disk / "ballast"
    with contextlib.suppress(OSError), ballast.open("wb", buffering=0) as file:
        while file.write(bytes(1 << 20)):
            pass
    time.sleep(DURATION)
    drill.await_alert()
    ballast.unlink()


def lose_disk(drill: Drill) -> None:
    """Follows "After the loss of a disk" in docs/operations/backups.md."""
    servers, node = drill.servers, drill.servers.owner()
    # The orders end first, because a restore may undo a cancellation whose refund has been paid.
    drill.check()
    for language in LANGUAGES:
        servers.request("POST", f"/schedules/{language}/resume")
        jobs = [(kind, ms) for kind in ("send", "order") for ms in range(0, 8_000, 1_000)]
        drill.enqueue([drill.job(language, kind, 2_000, max_attempts=20, delay_ms=ms) for kind, ms in jobs])
    confirmed, end = {}, time.monotonic() + LOSS_MAX + drill.random.uniform(1, 2)
    while time.monotonic() < end:
        time.sleep(0.02)
        marker = servers.request("POST", "/jobs", {"queue": "markers", "kind": "none", "delay_ms": 3_600_000})
        confirmed[marker["id"]] = time.monotonic()
    killed_at = time.monotonic()
    node.kill()
    shutil.rmtree(servers.store_directory)

    drill.workers.kill()
    result = servers.command("backup", str(servers.store_directory), "--from", str(servers.backup))
    if result.returncode != 0:
        raise Violation(f"the restore has failed: {result.stdout}{result.stderr}")
    objects = set(servers.backup.glob("log/*"))
    node.start()
    first = [drill.job(language, "send", 10) for language in LANGUAGES]
    drill.enqueue(first)
    until("each worker runs a new job", lambda: {job["id"] for job in first} <= drill.read_ledger()[0].keys())
    downtime = time.monotonic() - killed_at

    kept = {job["id"] for job in servers.request("GET", "/jobs?queue=markers&limit=1000")["jobs"]}
    loss = max((killed_at - at for id, at in confirmed.items() if id not in kept), default=0)
    outcome = f"the shop ran again after {downtime:.1f} s, and lost the jobs of the last {loss:.2f} s"
    if loss >= LOSS_MAX or downtime > DOWNTIME_MAX:
        raise Violation(outcome)
    until("the backup continues", lambda: set(servers.backup.glob("log/*")) - objects)
    print(f"lost-disk: {outcome}", flush=True)


# In a pair, the earlier one of this table begins first. Those that enqueue come before those that refuse jobs.
INCIDENTS = {
    "crashing-job": Incident(crash, needs_person=True),
    "blocking-job": Incident(block),
    "quota": Incident(reach_quota, needs_person=True),
    "deployment": Incident(lambda drill: drill.workers.deploy()),
    "killed-worker": Incident(lambda drill: drill.workers.kill(), needs_person=True),
    "proxy-errors": Incident(break_proxy, "proxy"),
    "stopped-node": Incident(stop_owner, "cluster", is_alone=True),
    "killed-node": Incident(kill_owner, "cluster"),
    "suspended-node": Incident(suspend_owner, "cluster"),
    "database-outage": Incident(stop_database, "cluster", needs_person=True),
    "last-node-lost": Incident(lose_last_node, "cluster", is_alone=True),
    "backup-in-outage": Incident(back_up_during_outage, "cluster", is_alone=True),
    "restore": Incident(restore_namespace, "cluster", is_alone=True),
    "lost-disk": Incident(lose_disk, "backup", is_alone=True),
    "full-disk": Incident(fill_disk, "small disk", needs_person=True),
}
