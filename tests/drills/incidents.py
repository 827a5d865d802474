"""The incidents. Each one happens while the shop is busy, and returns when it is over."""

import contextlib
import dataclasses
import signal
import time
from collections.abc import Callable

from drill import Drill
from workers import LANGUAGES

#: How long an incident lasts, in seconds. It exceeds a lease.
DURATION = 12


@dataclasses.dataclass(frozen=True)
class Incident:
    happen: Callable[[Drill], None]
    #: What the drill must be set up with: `cluster`, `small disk` or `proxy`.
    need: str | None = None


def crash(drill: Drill) -> None:
    drill.enqueue([drill.job(language, "crash", 300) for language in LANGUAGES])


def block(drill: Drill) -> None:
    drill.enqueue([drill.job(language, "block", DURATION * 1000) for language in LANGUAGES])


def kill_owner(drill: Drill) -> None:
    owner = drill.servers.owner()
    owner.kill()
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
    drill.servers.postgres.start()


def break_proxy(drill: Drill) -> None:
    """The errors last less than a lease, because the server cannot tell a longer silence from a lost worker."""
    for error in (*drill.random.sample([302, 403, 404, 502], 4), None):
        for proxy in drill.proxies:
            proxy.error = error
        time.sleep(0.75)


def reach_quota(drill: Drill) -> None:
    """The quota stays reached. The schedules wait, and all accepted work must finish."""
    drill.servers.request("POST", "/jobs", {"queue": "ballast", "kind": "none", "payload": "x" * 2_000_000})
    drill.servers.request("PUT", "/namespaces/default", {"max_bytes": 1 << 20})


def fill_disk(drill: Drill) -> None:
    ballast = drill.servers.disk / "ballast"
    with contextlib.suppress(OSError), ballast.open("wb", buffering=0) as file:
        while file.write(bytes(1 << 20)):
            pass
    time.sleep(DURATION)
    ballast.unlink()


# In a pair, the earlier one of this table begins first. Those that enqueue come before those that refuse jobs.
INCIDENTS = {
    "crashing-job": Incident(crash),
    "blocking-job": Incident(block),
    "quota": Incident(reach_quota),
    "deployment": Incident(lambda drill: drill.workers.deploy()),
    "killed-worker": Incident(lambda drill: drill.workers.kill()),
    "proxy-errors": Incident(break_proxy, "proxy"),
    "killed-node": Incident(kill_owner, "cluster"),
    "suspended-node": Incident(suspend_owner, "cluster"),
    "database-outage": Incident(stop_database, "cluster"),
    "full-disk": Incident(fill_disk, "small disk"),
}
