"""The systems of bench/incidents. Each shop has its own broker, two workers and a producer, under the same supervision."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import threading
import time
import urllib.request
from collections.abc import Callable, Sequence
from pathlib import Path

from . import brokers, ledger, measure
from .packages import BIN, JS, free_port
from .peers import BENCH, START_S, sh

ATTEMPTS = 4
SLOTS = 8
RESTART_S = 1
# Set after an error or a signal, so that all shops close.
STOPPING = threading.Event()
Command = Sequence[object]


class Service:
    """A process that is restarted when it has ended, as by a process manager."""

    def __init__(self, name: str, command: Command, folder: Path, env: dict[str, str]) -> None:
        self.name, self.command, self.folder, self.env = name, [str(word) for word in command], folder, env | {"SHOP_PROCESS": name}
        self.start()

    def start(self) -> None:
        with (self.folder / f"{self.name}.log").open("a") as log:
            self.process = subprocess.Popen(
                self.command, cwd=self.folder, env=self.env, stdin=subprocess.PIPE, stdout=log, stderr=log, start_new_session=True
            )
        self.seen = time.monotonic()

    def supervise(self) -> None:
        if self.process.poll() is None:
            self.seen = time.monotonic()
        elif time.monotonic() > self.seen + RESTART_S:
            self.start()

    def kill(self) -> None:
        """Kills the process first and then its descendants, so that it cannot report their end."""
        if self.process.poll() is None:
            for pid in [self.process.pid, *measure._tree([self.process.pid], None)[0]]:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            self.process.wait()


class Shop:
    settings: str

    def __init__(self, folder: Path, binary: Path, isolate: bool) -> None:
        self.folder, self.binary, self.port = folder, binary, free_port()
        self.services: list[Service] = []
        (folder / "ledger").touch()
        self.env = {
            "PATH": os.environ["PATH"],
            "HOME": str(folder),
            "LANG": "C.UTF-8",
            "PYTHONPATH": str(BENCH / "py"),
            "SHOP_PORT": str(self.port),
            "SHOP_ATTEMPTS": str(ATTEMPTS),
            "SHOP_SLOTS": str(SLOTS),
            "SHOP_SECONDS": json.dumps(ledger.SECONDS),
            "SHOP_ISOLATE": "1" if isolate else "",
        }

    def start_broker(self) -> Service:
        raise NotImplementedError

    def commands(self, name: str) -> tuple[Command, Command]:
        """Returns the commands of the worker with this name, and of the producer."""
        raise NotImplementedError

    def census(self) -> tuple[list[str], int]:
        """Returns the dead jobs, and the number of jobs that are waiting or unacknowledged."""
        raise NotImplementedError

    def start(self, name: str, command: Command) -> Service:
        self.services.append(Service(name, command, self.folder, self.env))
        return self.services[-1]

    def open(self) -> None:
        self.broker = self.start_broker()
        self.until("the broker listens", self.listens)
        self.workers = [self.start(name, self.commands(name)[0]) for name in ("worker1", "worker2")]
        self.producer = self.start("producer", self.commands("")[1])

    def close(self) -> None:
        for service in reversed(self.services):
            service.kill()

    def listens(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0

    def wait(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        while (left := end - time.monotonic()) > 0:
            if STOPPING.wait(min(left, 0.1)):
                raise InterruptedError
            for service in self.services:
                service.supervise()

    def until(self, what: str, condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + START_S
        while not condition():
            if time.monotonic() > deadline:
                raise TimeoutError(f"waited {START_S} s until {what}; the logs are in {self.folder}")
            self.wait(0.2)

    def enqueue(self, job: str) -> None:
        assert self.producer.process.stdin
        os.write(self.producer.process.stdin.fileno(), f"{job}\n".encode())

    def entries(self, event: str | None = None) -> list[ledger.Entry]:
        return [each for each in ledger.parse((self.folder / "ledger").read_text()) if event in (None, each.event)]


class WindlassPython(Shop):
    settings = "embedded store"

    def start_broker(self) -> Service:
        self.env["WINDLASS_URL"] = f"http://127.0.0.1:{self.port}"
        ports = ["--http", f"127.0.0.1:{self.port}", "--native", "127.0.0.1:0", "--faktory", "off", "--gossip", "off"]
        return self.start("broker", [self.binary, "server", "--data-dir", "data", *ports])

    def commands(self, name: str) -> tuple[Command, Command]:
        return [BIN / "windlass-worker", "shop_windlass:jobs", "--concurrency", SLOTS], [BIN / "python", "-m", "shop_windlass"]

    def census(self) -> tuple[list[str], int]:
        with urllib.request.urlopen(f"{self.env['WINDLASS_URL']}/api/v1/jobs?queue=shop&limit=1000", timeout=30) as response:
            jobs = json.load(response)["jobs"]
        return [job["payload"]["job"] for job in jobs if job["state"] == "dead"], sum(not job["ended_at"] for job in jobs)


class WindlassNode(WindlassPython):
    def commands(self, name: str) -> tuple[Command, Command]:
        return ["node", JS / "shop-windlass.mjs"], ["node", JS / "shop-windlass.mjs", "produce"]


class BullMq(Shop):
    settings = f"appendonly yes, appendfsync everysec, noeviction, close() at SIGTERM, maxStalledCount {ATTEMPTS - 1}"

    def start_broker(self) -> Service:
        durable = ["--appendonly", "yes", "--appendfsync", "everysec", "--maxmemory-policy", "noeviction"]
        return self.start("broker", ["redis-server", "--port", self.port, "--bind", "127.0.0.1", *durable])

    def commands(self, name: str) -> tuple[Command, Command]:
        return ["node", JS / "shop-bullmq.mjs"], ["node", JS / "shop-bullmq.mjs", "produce"]

    def census(self) -> tuple[list[str], int]:
        held = "redis.call('llen', 'bull:shop:wait') + redis.call('llen', 'bull:shop:active') + redis.call('zcard', 'bull:shop:delayed')"
        script = f"return {{{held}, redis.call('zrange', 'bull:shop:failed', 0, -1)}}"
        number, *dead = sh(["redis-cli", "-p", self.port, "eval", script, 0], timeout=30).split()
        return dead, int(number)


def rabbitmq() -> brokers.RabbitMq:
    broker = brokers.RabbitMq(durable=True)
    broker.install()
    return broker


class Celery(Shop):
    settings = (
        "prefork, quorum queue, confirm_publish, acks_late, reject_on_worker_lost, retry_on_worker_lost, "
        "prefetch_multiplier 1, cancel_long_running_tasks_on_connection_loss"
    )

    def start_broker(self) -> Service:
        self.program = Path(str(rabbitmq().program))
        loopback = "-kernel inet_dist_use_interface {127,0,0,1}"
        self.env |= {
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_EPMD_PORT": str(free_port()),
            "RABBITMQ_NODENAME": "shop@localhost",
            "RABBITMQ_NODE_IP_ADDRESS": "127.0.0.1",
            "RABBITMQ_NODE_PORT": str(self.port),
            "RABBITMQ_DIST_PORT": str(free_port()),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": loopback,
            "RABBITMQ_CTL_ERL_ARGS": loopback,
        }
        for name in "MNESIA_BASE", "LOG_BASE", "CONFIG_FILE", "ENABLED_PLUGINS_FILE":
            self.env[f"RABBITMQ_{name}"] = str(self.folder / name.lower())
        # Erlang would otherwise start its name service in the background, where it would outlive this program.
        self.start("epmd", ["epmd"])
        return self.start("broker", [self.program])

    def commands(self, name: str) -> tuple[Command, Command]:
        worker = [BIN / "celery", "-A", "shop_celery", "worker", "--concurrency", SLOTS, "--hostname", name]
        return worker, [BIN / "python", "-m", "shop_celery"]

    def census(self) -> tuple[list[str], int]:
        listing = sh([self.program.with_name("rabbitmqctl"), "list_queues", "name", "messages"], env=self.env, timeout=START_S)
        (held,) = (int(line.split()[1]) for line in listing.splitlines() if line.startswith("celery\t"))
        return [each.job for each in self.entries("dead")], held
