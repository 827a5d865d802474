"""Checks that the files for systemd, Docker and Kubernetes allow the features that they are meant to run."""

import json
import os
import re
import shlex
import shutil
from typing import Any

import yaml
from support import ROOT, VERSION, EmptyProject

DEPLOY = ROOT / "deploy"
UNITS = sorted((DEPLOY / "systemd").glob("windlass*"))
# Before you extend these lists, look up in systemd's manual that version 247 has the addition.
SPECIFIERS_OF_247 = "%HnN"
SETTINGS_OF_247 = """
    After AmbientCapabilities CapabilityBoundingSet Description DynamicUser Environment ExecStart KillMode KillSignal
    LimitCORE LimitNOFILE LoadCredential LockPersonality MemoryDenyWriteExecute MemoryMax MemorySwapMax NoNewPrivileges
    EnvironmentFile ExecStartPre OOMPolicy OnCalendar Persistent ReadWritePaths
    PrivateDevices PrivateTmp PrivateUsers ProcSubset ProtectClock ProtectControlGroups ProtectHome ProtectHostname
    ProtectKernelLogs ProtectKernelModules ProtectKernelTunables ProtectProc ProtectSystem RemoveIPC RequiresMountsFor
    Restart RestartPreventExitStatus RestartSec RestrictAddressFamilies RestrictNamespaces RestrictRealtime
    RestrictSUIDSGID StartLimitIntervalSec StateDirectory StateDirectoryMode SupplementaryGroups SystemCallArchitectures
    SystemCallErrorNumber SystemCallFilter TimeoutStartSec TimeoutStopSec Type UMask WantedBy Wants WorkingDirectory
"""
LISTENERS = ("http", "native", "faktory", "gossip", "amqp")


def manifest(name: str) -> dict[str, Any]:
    """Returns the first document of a Kubernetes file."""
    return next(yaml.safe_load_all((DEPLOY / "kubernetes" / name).read_text()))


def container() -> dict[str, Any]:
    return manifest("windlass.yaml")["spec"]["template"]["spec"]["containers"][0]


class Systemd(EmptyProject):
    def test_units_and_their_commented_lines_use_only_features_of_systemd_247(self) -> None:
        for unit in UNITS:
            # The text before the first section has shell commands.
            text = unit.read_text().partition("\n[Unit]\n")[2]
            self.assertLessEqual(set(re.findall(r"%(.)", text)), set(SPECIFIERS_OF_247), unit.name)
            self.assertLessEqual(set(re.findall(r"(?m)^#?(\w+)=", text)), set(SETTINGS_OF_247.split()), unit.name)
            loaded = re.findall(r"LoadCredential=([\w-]+):", text)
            used = re.findall(r"(?:\$\{CREDENTIALS_DIRECTORY\}|/run/credentials/%n)/([\w-]+)", text)
            self.assertEqual(set(used), set(loaded), unit.name)

    def test_server_unit_creates_its_store_only_once(self) -> None:
        binary = shutil.which(os.environ.get("WINDLASS_BINARY", ""))
        if binary is None:
            self.skipTest("WINDLASS_BINARY is not set")
        text = (DEPLOY / "systemd/windlass.service").read_text().replace("\\\n", "")
        text = text.replace("/usr/local/bin/windlass", os.path.abspath(binary)).replace("/var/lib", str(self.folder))
        *steps, server = map(shlex.split, re.findall(r"(?m)^ExecStart(?:Pre)?=\+?(.*)", text))
        for is_first in True, False:
            for step in steps:
                self.run_command(*step)
            self.assertEqual((self.folder / "windlass").exists(), is_first)
            shutil.rmtree(self.folder / "windlass", ignore_errors=True)
        flags = ["--admin-token-file=none" if "admin-token" in it else it for it in server]
        self.assertIn("there is no store", self.run_command(*flags, "--native=127.0.0.1:0", status=3).stderr)

    def test_worker_unit_gives_libraries_its_credential_and_always_restarts(self) -> None:
        text = (DEPLOY / "systemd/windlass-worker.service").read_text()
        (name,) = re.findall(r"LoadCredential=([\w-]+):", text)
        self.assertIn(f"\nEnvironment=WINDLASS_ACCESS_TOKEN_FILE=/run/credentials/%n/{name}\n", text)
        self.assertNotIn("RestartPreventExitStatus", text)

    def test_drop_in_for_cron_lifts_every_restriction_of_the_worker_unit(self) -> None:
        texts = [(DEPLOY / "systemd" / name).read_text() for name in ("windlass-worker.service", "cron.conf")]
        settings = dict(re.findall(r"(?m)^(\w+)=(.*)", "".join(texts)))
        restrictions = {name: value for name, value in settings.items() if re.match("Protect|Private|Restrict|NoNew|Dynamic", name)}
        self.assertEqual(set(restrictions.values()), {"no"}, restrictions)
        self.assertLessEqual(set(settings), {"User", *SETTINGS_OF_247.split()})
        self.assertEqual([settings["KillMode"], settings["EnvironmentFile"]], ["process", "-/etc/environment"])

    def test_units_allow_unix_sockets(self) -> None:
        for unit in UNITS:
            for families in re.findall(r"(?m)^RestrictAddressFamilies=(.*)", unit.read_text()):
                self.assertIn("AF_UNIX", families.split(), unit.name)


class Compose(EmptyProject):
    def test_database_is_created_only_once(self) -> None:
        service = yaml.safe_load((DEPLOY / "docker-compose.yml").read_text())["services"]["postgres"]

        def run(script: str, status: int = 0) -> None:
            script = script.replace("$$", "$").replace("/marker", str(self.folder))
            script = re.sub(r"docker-entrypoint\.sh|pg_isready", "true", script)
            self.run_command("/bin/sh", "-c", script, status=status, PGDATA=str(self.folder), PATH=os.environ["PATH"])

        run(service["entrypoint"][2])
        (self.folder / "PG_VERSION").write_text("16")
        run(service["healthcheck"]["test"][1])
        run(service["entrypoint"][2])
        (self.folder / "PG_VERSION").unlink()
        run(service["entrypoint"][2], status=3)


class Kubernetes(EmptyProject):
    def test_chart_has_the_version_of_the_workspace(self) -> None:
        chart = yaml.safe_load((DEPLOY / "helm/windlass/Chart.yaml").read_text())
        self.assertEqual([chart["version"], chart["appVersion"]], [VERSION] * 2)

    def test_listeners_of_the_config_map_override_those_of_the_image(self) -> None:
        binary = shutil.which(os.environ.get("WINDLASS_BINARY", ""))
        if binary is None:
            self.skipTest("WINDLASS_BINARY is not set")
        (image,) = re.findall(r"(?m)^ENV ((?:.*\\\n)*.*)", (DEPLOY / "docker/Dockerfile").read_text())
        variables = dict(re.findall(r"(\w+)=(\S+)", image))
        variables.update({entry["name"]: entry["value"] for entry in container()["env"] if "value" in entry})
        wanted = {name: f"127.0.0.1:{9000 + number}" for number, name in enumerate(LISTENERS)} | {"faktory": "off"}
        (self.folder / "windlass.toml").write_text("".join(f'{name} = "{value}"\n' for name, value in wanted.items()))
        variables["WINDLASS_DATA_DIR"] = str(self.folder / "data")
        settings = json.loads(self.run_command(os.path.abspath(binary), "check", "--json", **variables).stdout)
        self.assertEqual({name: settings[name]["value"] for name in LISTENERS}, wanted)

    def test_every_listener_has_a_setting_and_a_port_that_the_network_policy_admits(self) -> None:
        settings = re.findall(r"(?m)^(\w+) = ", manifest("config.yaml")["data"]["windlass.toml"])
        self.assertLessEqual(set(LISTENERS), set(settings))
        self.assertCountEqual([port["name"] for port in container()["ports"]], LISTENERS)
        rules = manifest("network.yaml")["spec"]["ingress"]
        self.assertCountEqual([port["port"] for rule in rules for port in rule["ports"]], LISTENERS)
        served = [port["targetPort"] for port in manifest("services.yaml")["spec"]["ports"]]
        self.assertCountEqual([*served, "gossip"], LISTENERS)

    def test_database_has_connections_for_50_namespaces_and_its_administrators(self) -> None:
        # The rule is in docs/operations/postgresql.md, "Load on PostgreSQL".
        needed = 8 * manifest("windlass.yaml")["spec"]["replicas"] + 3 * 49 + 20
        limit = manifest("postgres.yaml")["spec"]["postgresql"]["parameters"]["max_connections"]
        self.assertGreaterEqual(int(limit), needed)
