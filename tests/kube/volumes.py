"""PersistentVolumes in folders of the node. The cluster has no provisioner."""
import json
import subprocess
from pathlib import Path

from commands import STATE, run

FOLDER = STATE / "node/volumes"
# only the cluster's own users can create files there
AS_NODE = ["nsenter", "--target", "1", "--user"]


def disk_class(namespace: str) -> str:
    """Returns the class of a namespace's empty disks, which keeps other releases from claiming them."""
    return f"{namespace}-disks"


def create(namespace: str, name: str, content: Path | None = None) -> None:
    """Creates an empty disk, or a shared copy of `content` whose class is the namespace."""
    folder = FOLDER / namespace / name
    run(*AS_NODE, "mkdir", "-p", folder)
    if content:
        archive = subprocess.run(["tar", "--create", "--directory", content, "."], check=True, capture_output=True).stdout
        subprocess.run([*AS_NODE, "tar", "--extract", "--no-same-owner", "--directory", folder], input=archive, check=True)
        run(*AS_NODE, "chmod", "--recursive", "u=rwX,go=rX", folder)

    any_node = {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
    spec = {
        "storageClassName": namespace if content else disk_class(namespace),
        "accessModes": ["ReadWriteMany" if content else "ReadWriteOnce"],
        "capacity": {"storage": "10Gi"},
        "local": {"path": str(folder)},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [any_node]}},
    }
    metadata = {"name": f"{namespace}-{name}", "labels": {"namespace": namespace}}
    volume = {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": metadata, "spec": spec}
    run("kubectl", "create", "--filename", "-", stdin=json.dumps(volume))


def remove(namespace: str) -> None:
    """Removes the volumes of a namespace, and frees their memory."""
    run("kubectl", "delete", "persistentvolume", "--selector", f"namespace={namespace}", "--wait=false")
    run(*AS_NODE, "rm", "-rf", FOLDER / namespace)
