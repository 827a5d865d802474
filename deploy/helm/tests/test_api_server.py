"""Installs and upgrades the chart on a real API server. It has no controllers and runs no pods."""

import json
import os
import shutil
import subprocess
import unittest

from servers import free_port, until
from support import ROOT, EmptyProject

HELM = ROOT / "deploy/helm"
#: The API server lacks the definitions of these kinds.
WITHOUT_OPERATORS = "tls.issuerRef=null,serviceMonitor.tokenSecret=,workers.shell.autoscaling.enabled=false"


@unittest.skipUnless(os.environ.get("WINDLASS_API_SERVER"), "it is part of the step kubernetes")
class ApiServer(EmptyProject):
    def shell(self, line):
        return self.run_command("bash", "-o", "pipefail", "-c", line).stdout

    def setUp(self):
        super().setUp()
        self.env = {"PATH": os.environ["PATH"], "HOME": str(self.folder), "KUBECONFIG": str(self.folder / "config")}
        etcd, port = f"http://127.0.0.1:{free_port()}", free_port()
        peers = f"--listen-peer-urls=http://127.0.0.1:{free_port()}"
        self.start("etcd", f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}", peers)
        self.shell("openssl genrsa -out sa.key 2048 && echo test,admin,1,system:masters >tokens.csv")
        flags = f"""--etcd-servers={etcd} --bind-address=127.0.0.1 --advertise-address=127.0.0.1 --secure-port={port}
            --endpoint-reconciler-type=none --cert-dir=certs --token-auth-file=tokens.csv --authorization-mode=RBAC
            --service-account-key-file=sa.key --service-account-signing-key-file=sa.key
            --service-account-issuer=https://127.0.0.1:{port} --service-cluster-ip-range=10.96.0.0/24"""
        self.start("kube-apiserver", *flags.split())
        self.shell(f"""kubectl config set-cluster test --server https://127.0.0.1:{port} --insecure-skip-tls-verify
            kubectl config set-credentials test --token test
            kubectl config set-context test --cluster test --user test --namespace windlass
            kubectl config use-context test""")
        ready = ["kubectl", "get", "--raw", "/readyz"]
        until("it is ready", lambda: not subprocess.run(ready, env=self.env, capture_output=True, check=False).returncode)
        self.shell(f"kubectl apply -f {ROOT}/deploy/kubernetes/namespace.yaml && kubectl create serviceaccount default")

    def pod_of(self, name):
        """Returns a template, after the profile `restricted` has admitted a pod made from it."""
        spec = json.loads(self.shell(f"kubectl get {name} -o json"))["spec"]
        spec = spec.get("jobTemplate", {}).get("spec", spec)
        pod = spec["template"]["spec"]
        for claim in spec.get("volumeClaimTemplates", []):
            pod["volumes"].append({"name": claim["metadata"]["name"], "persistentVolumeClaim": {"claimName": "any"}})
        (self.folder / "pod").write_text(json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": pod}))
        self.shell("kubectl create --dry-run=server -f pod")
        return spec["template"]

    def test_both_modes_are_installed_and_upgraded(self):
        for name, postgres in ("single", "false"), ("several", "true"):
            chart = f"{name} {HELM}/windlass -f {HELM}/tests/everything.yaml --set {WITHOUT_OPERATORS},postgres.enabled={postgres}"
            self.shell(f"helm template {chart} | kubectl apply --dry-run=server --validate=strict --warnings-as-errors -f -")
            self.shell(f"helm install {chart}")
            self.pod_of(f"deployment/{name}-shell")
            before = self.pod_of(f"statefulset/{name}")
            self.shell(f"helm upgrade {chart},image.tag=next,settings.lease=20s")
            after = self.pod_of(f"statefulset/{name}")
            self.assertNotEqual(before["metadata"], after["metadata"])
            migrations = [it["image"] for it in after["spec"].get("initContainers", [])]
            self.assertEqual(migrations, ["windlass:next"] * (postgres == "true"))
            other_mode = f"helm upgrade {chart},postgres.enabled={json.dumps(postgres != 'true')}"
            self.assertIn("cannot change postgres.enabled", self.shell(f"! {other_mode} 2>&1"))

    def test_store_is_created_by_each_upgrade_until_that_has_succeeded(self) -> None:
        chart = f"single {HELM}/windlass --set image.repository=windlass"
        self.shell(f"helm install {chart}")
        self.shell(f"helm upgrade {chart},image.tag=next")
        (job,) = self.shell("kubectl get jobs -o name").split()
        pod = self.pod_of(job.replace("job.batch/", "job/"))
        self.assertEqual(pod["spec"]["containers"][0]["image"], "windlass:next")
        self.shell(f"""kubectl patch {job} --subresource=status --type=merge -p '{{"status":{{"succeeded":1}}}}'""")
        self.shell(f"helm upgrade {chart},image.tag=later")
        self.assertEqual(self.shell("kubectl get jobs -o name"), "")

    def test_rollback_applies_the_declarations_of_the_older_image(self) -> None:
        worker = "workers.mail.tokenSecret=worker,workers.mail.apply.tokenSecret=deploy,workers.mail.image"
        for image in "shop:1", "shop:2":
            self.shell(f"helm upgrade --install single {HELM}/windlass --no-hooks --set image.repository=windlass,{worker}={image}")
        # Helm waits for the Job, which nothing runs.
        self.start("helm", "rollback", "single", "1")
        until("the Job exists", lambda: "single-mail-apply" in self.shell("kubectl get jobs -o name"))
        self.assertEqual(self.pod_of("job/single-mail-apply")["spec"]["containers"][0]["image"], "shop:1")

    def test_backup_and_restore_are_admitted(self) -> None:
        chart = f"{HELM}/windlass --set image.repository=windlass"
        self.shell(f"helm install several {chart},postgres.enabled=true,postgres.backup.claim=copies")
        self.pod_of("cronjob/several-backup")
        for target in "backup.claim=copies", "backup.bucket=s3://a/b,backup.secret=keys":
            self.shell(f"helm upgrade --install single {chart},{target}")
            self.pod_of("statefulset/single")
            self.assertNotIn("restore", self.shell("kubectl get jobs -o name"))
            self.shell(f"helm upgrade single {chart},{target},backup.restore=true")
            self.pod_of("job/single-restore")

    def test_plain_manifests_replace_the_released_ones_and_restart_for_a_new_configuration(self):
        self.shell(f"git -C {ROOT} archive 6fc9b10 deploy/kubernetes | tar -x && kubectl apply -k deploy/kubernetes")
        shutil.copytree(ROOT / "deploy/kubernetes", self.folder / "new")
        self.shell("kubectl apply --validate=strict -k new")
        before = self.pod_of("statefulset/windlass")
        self.shell("sed -i s/512MiB/256MiB/ new/config.yaml && kubectl apply -k new")
        self.assertNotEqual(before["metadata"], self.pod_of("statefulset/windlass")["metadata"])
