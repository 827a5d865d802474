"""Runs the rendered pods as local processes. Each has a loopback address and a folder in place of its root."""

import contextlib
import json
import os
import re
import ssl
import subprocess
import urllib.request

import yaml
from servers import Postgres, until
from support import ROOT, EmptyProject

HELM = ROOT / "deploy/helm"
#: The ports are fixed, so each run has its own addresses.
NETWORK = f"127.77.{os.getpid() % 256}"
SERVICE = f"{NETWORK}.1"


def render(*settings):
    command = ["helm", "template", "jobs", HELM / "windlass", "-n", "shop", "-f", HELM / "tests/everything.yaml"]
    text = subprocess.check_output([*command, *(f"--set={it}" for it in settings)], text=True)
    text = text.replace("jobs.shop.svc:", f"{SERVICE}:").replace("jobs-nodes:", f"{SERVICE}:")
    return {it["kind"]: it for it in yaml.safe_load_all(text) if it}


class Pods(EmptyProject):
    def setUp(self):
        super().setUp()
        self.folder.chmod(0o755)
        names = ",".join(f"IP:{NETWORK}.{number}" for number in range(1, 4))
        request = "openssl req -x509 -newkey rsa:2048 -noenc -keyout key -out crt -subj /CN=jobs -addext basicConstraints=CA:FALSE"
        self.run_command(*request.split(), "-addext", f"subjectAltName={names}", PATH=os.environ["PATH"])
        key, crt = ((self.folder / name).read_text() for name in ("key", "crt"))
        self.secrets = {"jobs": {"admin-token": "wl_" + "7" * 64}, "tls": {"tls.key": key, "tls.crt": crt, "ca.crt": crt}}
        https = urllib.request.HTTPSHandler(context=ssl.create_default_context(cadata=crt))
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), https)

    def files_of(self, volume):
        if "secret" in volume:
            return self.secrets[volume["secret"]["secretName"]]
        sources = [source["secret"] for source in volume.get("projected", {}).get("sources", [])]
        return {item["path"]: self.secrets[it["name"]][item["key"]] for it in sources for item in it["items"]}

    def enter(self, pod, container, number):
        """Mounts the volumes, sets the environment of later commands, and returns the container's command."""
        root, address = self.folder / f"{container['name']}-{number}", f"{NETWORK}.{number}"

        def local(text):
            text = re.sub(r"0\.0\.0\.0|\$\(POD_IP\)", address, text).replace("$(POD_NAME)", root.name)
            return re.sub(r"/(etc|var/lib)/windlass", rf"{root}\g<0>", text)

        self.env = {"PATH": os.environ["PATH"]} | {it["name"]: local(it.get("value", "")) for it in container["env"]}
        volumes = {it["name"]: it for it in pod["volumes"]}
        (root / "etc/windlass").mkdir(parents=True)
        for mount in container["volumeMounts"]:
            path = root / mount["mountPath"][1:]
            if "subPath" in mount:
                path.write_text(local(self.objects["ConfigMap"]["data"][mount["subPath"]]))
                self.env["WINDLASS_CONFIG"] = str(path)
            else:
                path.mkdir(parents=True)
            for name, text in self.files_of(volumes.get(mount["name"], {})).items():
                (path / name).write_text(text)
        return [os.environ["WINDLASS_BINARY"], *map(local, container.get("args") or container["command"][1:])]

    def run_pod(self, kind, number):
        pod = self.objects[kind]["spec"]["template"]["spec"]
        for container in pod.get("initContainers", []):
            self.run_command(*self.enter(pod, container, number))
        (container,) = pod["containers"]
        process = self.start(*self.enter(pod, container, number))
        ports = {it["name"]: it["containerPort"] for it in container["ports"]}

        def passes(probe):
            self.assertIsNone(process.poll(), process.log.read_text())
            with contextlib.suppress(OSError):
                return self.get(f"{probe.get('scheme', 'http')}://{NETWORK}.{number}:{ports[probe['port']]}{probe['path']}")

        probes = [container[f"{name}Probe"].get("httpGet") for name in ("startup", "liveness", "readiness")]
        until(f"the probes of {kind} pass", lambda: all(passes(probe) for probe in probes if probe))

    def get(self, url, **headers):
        with self.opener.open(urllib.request.Request(url, headers=headers), timeout=30) as response:
            return response.read()

    def windlass(self, *arguments):
        return self.run_command(os.environ["WINDLASS_BINARY"], *arguments, WINDLASS_SERVER=f"{SERVICE}:7421").stdout.strip()

    def check(self, *settings):
        self.objects = render(*settings)
        for number in range(self.objects["StatefulSet"]["spec"]["replicas"]):
            self.run_pod("StatefulSet", number + 1)
        token = self.windlass("token", "create", "worker", "--role", "worker", "--queue", "default")
        self.secrets["worker"] = {"token": token}
        self.windlass("job", "enqueue", "shell", "--payload", '"true"')
        scaled = self.objects["ScaledObject"]["spec"]
        trigger = scaled["triggers"][0]["metadata"]
        demand = json.loads(self.get(trigger["url"], Authorization=f"Bearer {token}"))[trigger["valueLocation"]]
        self.assertEqual((demand, scaled["minReplicaCount"]), (1, 0))
        self.run_pod("Deployment", 9)
        self.assertIn("42!", self.windlass("job", "enqueue", "shell", "--payload", '"echo $((6 * 7))!"', "--wait"))

    def test_one_server_without_tls_and_its_worker_run_a_job(self):
        self.check("postgres.enabled=false", "tls.secret=", "tls.issuerRef=null")

    def test_cluster_with_tls_and_its_worker_run_a_job(self):
        postgres = Postgres(self.folder)
        postgres.start()
        self.addCleanup(postgres.kill)
        self.secrets["migration"] = {"store": postgres.url}
        self.secrets["jobs"]["store"] = postgres.url
        self.check()

    def test_plain_manifests_are_those_of_the_chart(self):
        subprocess.run([HELM / "manifests", self.folder], check=True)
        generated = {path.name: path.read_text() for path in self.folder.glob("*.yaml")}
        self.assertIn("windlass.yaml", generated)
        for name, text in generated.items():
            self.assertEqual(text, (ROOT / "deploy/kubernetes" / name).read_text(), "run deploy/helm/manifests")
