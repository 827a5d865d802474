"""Starts RabbitMQ and Windlass on loopback, each with a temporary directory, and stops them."""

import contextlib
import json
import os
import signal
import socket
import subprocess
import tempfile
import time
from pathlib import Path

HOST = "127.0.0.1"
START_SECONDS_MAX = 180
STOP_SECONDS_MAX = 30


@contextlib.contextmanager
def process(command, **options):
    """Runs a command in its own process group, and stops the whole group on exit."""
    child = subprocess.Popen(command, stdin=subprocess.DEVNULL, start_new_session=True, **options)
    try:
        yield child
    finally:
        child.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            child.wait(STOP_SECONDS_MAX)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(child.pid, signal.SIGKILL)
        child.wait()


def free_ports(count):
    with contextlib.ExitStack() as sockets:
        return [sockets.enter_context(socket.create_server((HOST, 0))).getsockname()[1] for _ in range(count)]


def wait_for_port(port, child, log):
    end = time.monotonic() + START_SECONDS_MAX
    while child.poll() is None and time.monotonic() < end:
        with contextlib.suppress(OSError), socket.create_connection((HOST, port)):
            return
        time.sleep(0.1)
    raise SystemExit(f"{child.args[0]} did not start:\n{log.read_text()[-4000:]}")


@contextlib.contextmanager
def rabbitmq(program, management=None):
    """Yields the AMQP port. `program` is `rabbitmq-server`; Erlang is looked for beside it, then on the PATH.

    `management` is the port for the management API, if that is needed.
    """
    with tempfile.TemporaryDirectory(prefix="rabbitmq-") as name, contextlib.ExitStack() as running:
        home = Path(name)
        amqp, distribution, epmd = free_ports(3)
        (home / "rabbitmq.conf").write_text(
            f"listeners.tcp.1 = {HOST}:{amqp}\ndistribution.listener.interface = {HOST}\nlog.console = true\n"
            + (f"management.tcp.ip = {HOST}\nmanagement.tcp.port = {management}\n" if management else "")
        )
        (home / "enabled_plugins").write_text("[rabbitmq_management].\n" if management else "[].\n")
        environment = {
            "PATH": f"{Path(program).parent}{os.pathsep}{os.environ['PATH']}",
            "HOME": name,
            "LANG": "C.UTF-8",
            "ERL_EPMD_ADDRESS": HOST,
            "ERL_EPMD_PORT": str(epmd),
            # These flags also reach the helper nodes that RabbitMQ starts while it boots.
            "ERL_AFLAGS": "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1} +sbwt none +sbwtdcpu none +sbwtdio none",
            "ERL_CRASH_DUMP": str(home / "erl_crash.dump"),
            "RABBITMQ_NODENAME": "rabbit@localhost",
            "RABBITMQ_DIST_PORT": str(distribution),
            "RABBITMQ_CONF_ENV_FILE": str(home / "rabbitmq-env.conf"),
            "RABBITMQ_CONFIG_FILE": str(home / "rabbitmq.conf"),
            "RABBITMQ_ADVANCED_CONFIG_FILE": str(home / "advanced.config"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(home / "enabled_plugins"),
            "RABBITMQ_MNESIA_BASE": str(home / "data"),
            "RABBITMQ_LOG_BASE": str(home / "log"),
        }
        log = home / "output"
        options = {"env": environment, "stdout": running.enter_context(log.open("w")), "stderr": subprocess.STDOUT}
        # Erlang would start epmd as a daemon that outlives the test.
        mapper = running.enter_context(process(["epmd", "-address", HOST, "-port", str(epmd)], **options))
        wait_for_port(epmd, mapper, log)
        wait_for_port(amqp, running.enter_context(process([program], **options)), log)
        yield amqp


@contextlib.contextmanager
def windlass(program):
    """Yields the AMQP port."""
    with tempfile.TemporaryDirectory(prefix="windlass-") as name:
        command = [program, "--json", "server", "--data-dir", name, "--log", "error", "--amqp", f"{HOST}:0"]
        command += ["--native", f"{HOST}:0", "--http", "off", "--faktory", "off", "--gossip", "off"]
        with process(command, stdout=subprocess.PIPE, env={}, cwd=name) as server:
            ready = server.stdout.readline()
            if not ready:
                raise SystemExit(f"{program} did not start")
            yield int(json.loads(ready)["amqp"].rpartition(":")[2])
