"""Tests changes of the chart's etcd, with the steps of the chart's messages and of the runbook."""
import re
import urllib.error
import urllib.request

import pytest

from commands import Failed, run, until
from load import Load
from release import Release, Values

VALUES: Values = {"etcd.replicas": 1}
LARGER: Values = {"etcd.replicas": 3, "tls.secret": "inner"}
FILES = "/etc/assay/inner-tls"


def host(release: Release, member: int) -> str:
    return f"assay-etcd-{member}.assay-etcd.{release.namespace}.svc"


def etcdctl(release: Release, member: int, *arguments: str) -> str:
    tls = [f"--cacert={FILES}/ca.crt", f"--cert={FILES}/tls.crt", f"--key={FILES}/tls.key"]
    endpoint = f"--endpoints=https://{host(release, member)}:2379"
    return release.kubectl("exec", f"assay-etcd-{member}", "--", "etcdctl", endpoint, *tls, *arguments)


def passes(release: Release, probe: str) -> bool:
    """Returns true if the first member passes a probe."""
    pod = release.pods("etcd")["assay-etcd-0"]
    path = pod["spec"]["containers"][0][probe]["httpGet"]["path"]
    try:
        urllib.request.urlopen(f"http://{pod['status']['podIP']}:2381{path}", timeout=5).close()
    except (urllib.error.URLError, TimeoutError):
        return False
    return True


def test_more_members_are_refused_with_steps_that_work(release: Release) -> None:
    with pytest.raises(Failed, match="etcd cannot change from 1 to 3 nodes") as refusal:
        release.deploy(LARGER)
    release.assert_serves("a")

    release.add_disks(3)
    run(*re.findall(r"2\. (kubectl .*)", str(refusal.value))[0].split())
    release.deploy(LARGER)

    until(lambda: release.client().outcomes() == {"a"})
    assert etcdctl(release, 0, "member", "list").count("started") == 3


def test_a_change_of_tls_is_refused(release: Release) -> None:
    with pytest.raises(Failed, match="the nodes of etcd cannot turn TLS off"):
        release.deploy({"etcd.replicas": 3})


def test_a_member_with_a_lost_disk_joins_again(release: Release) -> None:
    etcdctl(release, 0, "put", "written", "before")
    release.add_disks(2)

    with Load(release.client(), "a"):
        release.kubectl("delete", "pvc/data-assay-etcd-1", "pod/assay-etcd-1")
        until(lambda: release.restarts("assay-etcd-1"))

        [lost] = re.findall(r"^(\w+), started, assay-etcd-1,", etcdctl(release, 0, "member", "list"), re.MULTILINE)
        etcdctl(release, 0, "member", "remove", lost)
        etcdctl(release, 0, "member", "add", "assay-etcd-1", f"--peer-urls=https://{host(release, 1)}:2380")
        release.kubectl("create", "configmap", "assay-etcd-join", "--from-literal=state=existing")
        release.kubectl("delete", "pvc/data-assay-etcd-1", "pod/assay-etcd-1")
        release.kubectl("rollout", "status", "statefulset/assay-etcd")
        release.kubectl("delete", "configmap", "assay-etcd-join")

    assert etcdctl(release, 1, "get", "written", "--consistency=s", "--print-value-only") == "before\n"


def test_a_member_without_a_quorum_is_alive_and_scores_go_on(release: Release) -> None:
    with Load(release.client(), "a"):
        release.kubectl("scale", "statefulset/assay-etcd", "--replicas=1")
        until(lambda: not passes(release, "readinessProbe"))
        assert passes(release, "livenessProbe") and passes(release, "startupProbe")
