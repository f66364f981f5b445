"""A Helm release named `assay` in a namespace of its own, under the Pod Security Standard `restricted`."""
import json
import re
import ssl
import urllib.request
from pathlib import Path
from typing import Any

import certificates
import volumes
from checkpoints import Scores
from commands import ASSAY, ROOT, STATE, Failed, run, until
from load import Client

# Values by their path, such as {"etcd.replicas": 1}. They replace those of values.yaml.
Values = dict[str, Any]
KubeObject = dict[str, Any]

CHART = ROOT / "helm/assay"
RELEASED_CHART = STATE / "released/helm/assay"
VALUES = Path(__file__).with_name("values.yaml")
ETCD_IMAGE = "localhost/etcd:" + run("etcd", "--version").split()[2]
TLS: Values = {"tls.secret": "inner", "gateway.tls.secret": "public"}
ADMIN_PORTS = {"gateway": 7601, "shards": 7611, "etcd": 2381}
WAIT = ("--wait", "--timeout=3m")


class Release:
    """A namespace with the claim `models`, Secrets and keys. `values` hold for all revisions of the release."""

    def __init__(self, namespace: str, folder: Path, scores: Scores, values: Values) -> None:
        self.namespace = namespace
        self.folder = folder
        self.scores = scores
        self.values = {"etcd.image": ETCD_IMAGE, "etcd.storageClass": volumes.disk_class(namespace), **values}
        self.host = f"assay-gateway.{namespace}.svc"
        self.disks = 0
        self.key = ""

    def prepare(self, checkpoints: Path) -> None:
        """Creates what the values refer to."""
        run("kubectl", "create", "namespace", self.namespace)
        run("kubectl", "label", "namespace", self.namespace, "pod-security.kubernetes.io/enforce=restricted")

        volumes.create(self.namespace, "models", checkpoints)
        spec = {"storageClassName": self.namespace, "accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
        self.apply({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "models"}, "spec": spec})
        self.add_disks(self.values.get("etcd.replicas", 3))

        self.key = self.add_key("admin", "--manages-models")
        self.set_secret("admin", {"key": self.key})
        self.issue_certificates()

    def remove(self) -> None:
        self.kubectl("delete", "deployment,statefulset,job", "--all", "--wait=false")
        self.kubectl("delete", "pod", "--all", "--grace-period=1")
        run("kubectl", "delete", "namespace", self.namespace, "--wait=false")
        volumes.remove(self.namespace)

    # === Helm ===

    def helm(self, command: str, *arguments: object) -> str:
        return run("helm", command, "assay", *arguments, "--namespace", self.namespace)

    def deploy(self, changes: Values | None = None, *flags: str, chart: Path = CHART) -> str:
        """Installs or upgrades with these changes of the values, and by default waits until all pods are ready."""
        values = {**self.values, **(changes or {})}
        settings = [f"--set-json={path}={json.dumps(value)}" for path, value in values.items()]
        return self.helm("upgrade", chart, "--install", "--values", VALUES, *settings, *(flags or WAIT))

    def roll_back(self, *arguments: object) -> None:
        self.helm("rollback", *arguments, *WAIT)

    def revision(self) -> int:
        return int(json.loads(self.helm("history", "--output=json"))[-1]["revision"])

    # === Kubernetes ===

    def kubectl(self, *arguments: object, stdin: str = "") -> str:
        return run("kubectl", "--namespace", self.namespace, *arguments, stdin=stdin)

    def apply(self, item: KubeObject) -> None:
        self.kubectl("apply", "--filename", "-", stdin=json.dumps(item))

    def get(self, *arguments: str) -> KubeObject:
        found: KubeObject = json.loads(self.kubectl("get", *arguments, "--output=json"))
        return found

    def pods(self, component: str) -> dict[str, KubeObject]:
        """Returns the pods of a component by name, without those that are ending."""
        pods = self.get("pods", f"--selector=app.kubernetes.io/component={component}")["items"]
        return {pod["metadata"]["name"]: pod for pod in pods if "deletionTimestamp" not in pod["metadata"]}

    def ready(self, component: str) -> list[str]:
        """Returns the names of a component's ready pods."""
        statuses = {name: pod["status"].get("containerStatuses", []) for name, pod in self.pods(component).items()}
        return [name for name, containers in statuses.items() if containers and containers[0]["ready"]]

    def wait_for(self, component: str, count: int) -> None:
        until(lambda: len(self.ready(component)) == count, 180)

    def restarts(self, pod: str) -> int:
        """Returns the number of restarts of a pod's container; 0 if there is none yet."""
        return int(self.kubectl("get", "pod", pod, "--ignore-not-found", "--output=jsonpath={.status.containerStatuses[0].restartCount}") or 0)

    def uids(self, component: str) -> set[str]:
        return {pod["metadata"]["uid"] for pod in self.pods(component).values()}

    def add_disks(self, count: int) -> None:
        for _ in range(count):
            self.disks += 1
            volumes.create(self.namespace, f"disk-{self.disks}")

    def set_secret(self, name: str, files: dict[str, str]) -> None:
        self.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": files})

    def issue_certificates(self, days: int = 2) -> None:
        """Writes new certificates to the Secrets of TLS."""
        members = [f"assay-etcd-{member}.assay-etcd.{self.namespace}.svc" for member in range(3)]
        self.set_secret("inner", certificates.issue(self.folder / "inner", ["assay-shards", *members], days))
        self.set_secret("public", certificates.issue(self.folder / "public", [self.host], days))

    def describe(self) -> str:
        """Returns the pods and the ends of their logs, for the report of a failure."""
        parts = [self.kubectl("get", "pods"), self.kubectl("get", "events", "--field-selector=type=Warning")[-2000:]]
        for pod in self.kubectl("get", "pods", "--output=name").split():
            try:
                parts.append(f"--- {pod}\n{self.kubectl('logs', pod, '--all-containers', '--tail=8')}")
            except Failed as error:
                parts.append(f"--- {pod}\n{error}")
        return "\n".join(parts)

    # === Assay ===

    def add_key(self, tenant: str, *flags: str) -> str:
        """Adds an API key to the gateways' Secret."""
        file = self.folder / "keys.toml"
        key = run(ASSAY, "keys", "create", "--file", file, "--tenant", tenant, *flags).strip()
        self.set_secret("keys", {"keys.toml": file.read_text()})
        return key

    def client(self, model: str = "demo", key: str = "") -> Client:
        has_tls = "gateway.tls.secret" in self.values
        tls = ssl.create_default_context(cafile=self.folder / "public/ca.crt") if has_tls else None
        return Client(self.host, key or self.key, self.scores, tls, model)

    def assay(self, *arguments: object) -> str:
        """Runs a command of the program against the Service."""
        flags = [f"--endpoint=http://{self.host}:7600"]
        if "gateway.tls.secret" in self.values:
            flags = [f"--endpoint=https://{self.host}:7600", f"--ca={self.folder}/public/ca.crt"]
        return run("env", f"ASSAY_API_KEY={self.key}", ASSAY, *arguments, *flags)

    def metric(self, component: str, series: str) -> list[float]:
        """Returns the values of the series that match a regular expression, from all pods of a component."""
        values = []
        for pod in self.pods(component).values():
            with urllib.request.urlopen(f"http://{pod['status']['podIP']}:{ADMIN_PORTS[component]}/metrics") as response:
                values += re.findall(rf"^{series} (\S+)$", response.read().decode(), re.MULTILINE)
        return [float(value) for value in values]

    def assert_serves(self, checkpoint: str, model: str = "demo") -> None:
        outcomes = self.client(model).outcomes()
        assert outcomes == {checkpoint}, f"expected {checkpoint}, got {outcomes}"
