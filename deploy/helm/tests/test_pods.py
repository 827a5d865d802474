"""Runs the rendered pods as local processes. Each has a loopback address and a folder in place of its root."""

import contextlib
import json
import os
import re
import shutil
import ssl
import subprocess
import unittest
import urllib.request

import yaml
from servers import Postgres, until
from support import ROOT, EmptyProject

HELM = ROOT / "deploy/helm"
#: The ports are fixed, so each run has its own addresses.
NETWORK = f"127.77.{os.getpid() % 256}"
SERVICE = f"{NETWORK}.1"
KEY = "wlkey_c2e2c331_000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f"
SINGLE = "postgres.enabled=false", "tls.secret=", "tls.issuerRef=null"


class StrictLoader(yaml.SafeLoader):
    """Refuses a duplicate key, of which Kubernetes would silently use the last."""

    def construct_mapping(self, node, deep=False):
        keys = [key.value for key, _ in node.value]
        assert len(keys) == len(set(keys)), f"a duplicate key in {keys}"
        return super().construct_mapping(node, deep)


def pod_of(workload):
    return workload["spec"].get("jobTemplate", workload)["spec"]["template"]["spec"]


def names(entries):
    return [it["name"] for it in entries]


def render_all(*settings, flags=()):
    command = ["helm", "template", "jobs", HELM / "windlass", "-n", "shop", "-f", HELM / "tests/everything.yaml"]
    text = subprocess.check_output([*command, *flags, *(f"--set={it}" for it in settings)], text=True)
    text = text.replace("jobs.shop.svc:", f"{SERVICE}:").replace("jobs-nodes:", f"{SERVICE}:")
    return list(filter(None, yaml.load_all(text, StrictLoader)))


def render(*settings, flags=()):
    objects = render_all(*settings, flags=flags)
    return {"Creation" if "-create-" in it["metadata"]["name"] else it["kind"]: it for it in objects}


class Values(unittest.TestCase):
    def test_resources_of_a_worker_replace_the_defaults(self):
        pod = render("workers.shell.resources.requests.memory=1Gi")["Deployment"]["spec"]["template"]["spec"]
        self.assertEqual(pod["containers"][0]["resources"], {"requests": {"memory": "1Gi"}})

    def test_fields_of_pod_are_added_to_those_of_the_chart(self):
        fields = [f"pod.{key}[0].name=own-{key}" for key in ("initContainers", "containers", "volumes")]
        fields += ["pod.volumes[1].name=secret", "pod.terminationGracePeriodSeconds=99", "pod.restartPolicy=Always"]
        zone = "topologyKey=topology.kubernetes.io/zone", "whenUnsatisfiable=ScheduleAnyway", "maxSkew=2"
        fields += [f"pod.topologySpreadConstraints[0].{it}" for it in zone]
        settings = *fields, *(f"workers.shell.{it}" for it in fields)
        cluster = render(*settings, "postgres.backup.claim=copies", "workers.shell.apply.tokenSecret=deploy")
        single = render(*settings, *SINGLE, "backup.claim=copies", "backup.restore=true")
        for objects, kind in [(cluster, it) for it in ("StatefulSet", "Deployment", "CronJob", "Job")] + [
            (single, it) for it in ("StatefulSet", "Job")
        ]:
            pod, is_job = pod_of(objects[kind]), kind.endswith("Job")
            self.assertEqual(names(pod["initContainers"])[0], "own-initContainers")
            self.assertEqual(names(pod["containers"])[1:], [] if is_job else ["own-containers"])
            self.assertEqual([names(pod["volumes"]).count(it) for it in ("own-volumes", "secret")], [1, 1])
            self.assertEqual((pod["terminationGracePeriodSeconds"], pod["restartPolicy"] == "Never"), (99, is_job))
        self.assertEqual([it["maxSkew"] for it in pod_of(cluster["StatefulSet"])["topologySpreadConstraints"]], [2, 1])

    def test_server_takes_labels_variables_and_mounts(self):
        server = render("podLabels.team=a", "env[0].name=TZ", "volumeMounts[0].name=ca")["StatefulSet"]
        self.assertEqual(server["spec"]["template"]["metadata"]["labels"], {"app.kubernetes.io/name": "jobs", "team": "a"})
        (container,) = pod_of(server)["containers"]
        self.assertEqual([names(container[key])[-1] for key in ("env", "volumeMounts")], ["TZ", "ca"])

    def test_job_applies_the_declarations_with_its_own_token(self):
        objects = render("workers.shell.apply.tokenSecret=deploy", "tls.bundle=trust")
        self.assertEqual(objects["Job"]["spec"]["template"]["metadata"]["labels"]["app.kubernetes.io/name"], "jobs-worker")
        for kind, secret, flag in ("Job", "deploy", "--apply"), ("Deployment", "worker", "--shell"):
            pod = pod_of(objects[kind])
            token, authorities = pod["volumes"][-1]["projected"]["sources"]
            found = token["secret"]["name"], authorities["configMap"]["name"], pod["containers"][0]["command"][-1]
            self.assertEqual(found, (secret, "trust", flag))

    def test_job_applies_the_declarations_after_a_rollback_too(self):
        hooks = render("workers.shell.apply.tokenSecret=deploy")["Job"]["metadata"]["annotations"]["helm.sh/hook"]
        self.assertEqual(hooks.split(","), ["post-install", "post-upgrade", "post-rollback"])

    def test_services_name_the_protocol_of_each_tcp_port(self):
        for settings, http in ((), "https"), (SINGLE, "http"), (SINGLE[1:], "tcp"):
            clients, nodes = (it["spec"]["ports"] for it in render_all(*settings) if it["kind"] == "Service")
            found = {it["name"]: it["appProtocol"] for it in clients}
            self.assertEqual(found, {"http": http, "native": "tcp", "faktory": "tcp", "amqp": "tcp"})
            self.assertEqual(nodes[-1]["appProtocol"], http)

    def test_service_takes_annotations_and_tells_traefik_about_tls(self):
        scheme = {"traefik.ingress.kubernetes.io/service.serversscheme": "https"}
        for settings, added in ((), scheme), (SINGLE, {}):
            service = next(it for it in render_all(*settings, "service.annotations.team=a") if it["kind"] == "Service")
            self.assertEqual(service["metadata"]["annotations"], {"team": "a"} | added)

    def test_tag_that_yaml_reads_as_a_number_is_refused(self):
        with self.assertRaises(subprocess.CalledProcessError):
            render("image.tag=1234567")


class Pods(EmptyProject):
    def setUp(self):
        super().setUp()
        self.folder.chmod(0o755)
        names = ",".join(f"IP:{NETWORK}.{number}" for number in range(1, 4))
        request = "openssl req -x509 -newkey rsa:2048 -noenc -keyout key -out crt -subj /CN=jobs -addext basicConstraints=CA:FALSE"
        self.run_command(*request.split(), "-addext", f"subjectAltName={names}", PATH=os.environ["PATH"])
        key, crt = ((self.folder / name).read_text() for name in ("key", "crt"))
        self.secrets = {"jobs": {"admin-token": "wl_" + "7" * 64}, "tls": {"tls.key": key, "tls.crt": crt, "ca.crt": crt}}
        self.secrets["jobs"]["encryption-keys"] = KEY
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

        self.env = {"PATH": os.environ["PATH"]} | {it["name"]: local(it.get("value", "")) for it in container.get("env", [])}
        volumes = {it["name"]: it for it in pod["volumes"]}
        # Kubernetes adds this volume to the pod of a StatefulSet.
        volumes.setdefault("data", {"persistentVolumeClaim": {"claimName": f"data-jobs-{number - 1}"}})
        shutil.rmtree(root, ignore_errors=True)
        for name in "etc/windlass", "var/lib":
            (root / name).mkdir(parents=True)
        for mount in container["volumeMounts"]:
            path = root / mount["mountPath"][1:]
            if "subPath" in mount:
                path.write_text(local(self.objects["ConfigMap"]["data"][mount["subPath"]]))
                self.env["WINDLASS_CONFIG"] = str(path)
            elif claim := volumes[mount["name"]].get("persistentVolumeClaim"):
                (self.folder / claim["claimName"]).mkdir(exist_ok=True)
                path.symlink_to(self.folder / claim["claimName"])
            else:
                path.mkdir(parents=True)
            for name, text in self.files_of(volumes[mount["name"]]).items():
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
        return process

    def get(self, url, **headers):
        with self.opener.open(urllib.request.Request(url, headers=headers), timeout=30) as response:
            return response.read()

    def windlass(self, *arguments):
        return self.run_command(os.environ["WINDLASS_BINARY"], *arguments, WINDLASS_SERVER=f"{SERVICE}:7421").stdout.strip()

    def create_store(self, status=0):
        pod = pod_of(self.objects["Creation"])
        return self.run_command(*self.enter(pod, pod["containers"][0], 1), status=status)

    def check(self, *settings):
        self.objects = render(*settings)
        if "Creation" in self.objects:
            self.create_store()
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
        self.check(*SINGLE)

    def test_cluster_with_tls_runs_a_job_and_is_backed_up(self):
        postgres = Postgres(self.folder)
        postgres.start()
        self.addCleanup(postgres.kill)
        self.secrets["migration"] = {"store": postgres.url}
        self.secrets["jobs"]["store"] = postgres.url
        self.check("postgres.backup.claim=copies", "encryption=true")

        job = self.objects["CronJob"]["spec"]["jobTemplate"]["spec"]["template"]["spec"]
        binary, *arguments = self.enter(job, job["containers"][0], 8)
        (self.folder / "tools/windlass").symlink_to(binary)
        self.run_command(ROOT / "deploy/windlass-backup", *arguments, PATH=f"{self.folder}/tools:{os.environ['PATH']}")
        self.assertEqual(len(list(self.folder.glob("copies/windlass-*Z"))), 1)

    def test_server_does_not_begin_without_data_unless_it_is_told_to(self) -> None:
        self.objects = render("postgres.enabled=false", flags=["--is-upgrade"])
        self.assertNotIn("Creation", self.objects)
        with self.assertRaisesRegex(AssertionError, "there is no store"):
            self.run_pod("StatefulSet", 1)
        self.objects = render("postgres.enabled=false", "volume.createStore=true", flags=["--is-upgrade"])
        self.create_store()
        self.run_pod("StatefulSet", 1)

    def test_lost_volume_is_restored(self) -> None:
        self.objects = render(*SINGLE, "backup.claim=copies", "encryption=true")
        self.create_store()
        server = self.run_pod("StatefulSet", 1)
        self.windlass("job", "enqueue", "survivor")
        until("the first full copy exists", lambda: list(self.folder.glob("copies/bases/*")))
        server.terminate()
        server.wait()
        shutil.rmtree(self.folder / "data-jobs-0")
        self.assertIn("it has a backup", self.create_store(status=1).stderr)
        with self.assertRaisesRegex(AssertionError, "there is no store"):
            self.run_pod("StatefulSet", 1)

        restoring = render(*SINGLE, "backup.claim=copies", "backup.restore=true", "encryption=true")
        self.assertEqual(restoring["StatefulSet"]["spec"]["replicas"], 0)
        job = restoring["Job"]["spec"]["template"]["spec"]
        self.run_command(*self.enter(job, job["containers"][0], 1))
        self.run_command(*self.enter(job, job["containers"][0], 1), status=4)
        self.run_pod("StatefulSet", 1)
        self.assertIn("survivor", self.windlass("job", "list"))

    def test_bucket_gets_its_keys_and_an_egress_rule(self) -> None:
        objects = render(*SINGLE, "workers=null", "backup.bucket=s3://a/b", "backup.secret=keys", "backup.restore=true")
        self.assertIn('backup_to = "s3://a/b"', objects["ConfigMap"]["data"]["windlass.toml"])
        self.assertIn({"ports": [{"port": 443, "protocol": "TCP"}]}, objects["NetworkPolicy"]["spec"]["egress"])
        for kind in "StatefulSet", "Job":
            (container,) = objects[kind]["spec"]["template"]["spec"]["containers"]
            self.assertEqual(container["envFrom"], [{"secretRef": {"name": "keys"}}])

    def test_plain_manifests_are_those_of_the_chart(self):
        subprocess.run([HELM / "manifests", self.folder], check=True)
        generated = {path.name: path.read_text() for path in self.folder.glob("*.yaml")}
        self.assertIn("windlass.yaml", generated)
        for name, text in generated.items():
            self.assertEqual(text, (ROOT / "deploy/kubernetes" / name).read_text(), "run deploy/helm/manifests")
