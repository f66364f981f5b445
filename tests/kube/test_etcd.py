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


def members(release: Release) -> dict[str, str]:
    """Returns the IDs of the members by name."""
    rows = [line.split(", ") for line in etcdctl(release, 0, "member", "list").splitlines()]
    return {row[2]: row[0] for row in rows}


def written(release: Release, member: int) -> str:
    """Returns the value of the tests' key on a member's own disk."""
    return etcdctl(release, member, "get", "written", "--consistency=s", "--print-value-only").strip()


def log(release: Release, member: int) -> str:
    """Returns a member's log; nothing before its container has started."""
    try:
        return release.kubectl("logs", f"assay-etcd-{member}")
    except Failed:
        return ""


def lose_disks(release: Release, *lost: int) -> None:
    """Gives members empty disks with the runbook's command."""
    release.add_disks(len(lost))
    release.kubectl("delete", *(f"{kind}assay-etcd-{member}" for member in lost for kind in ("pvc/data-", "pod/")))


def passes(release: Release, member: int, probe: str) -> bool:
    """Returns true if a member passes a probe."""
    pod = release.pods("etcd")[f"assay-etcd-{member}"]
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
    assert len(members(release)) == 3
    assert not any(re.search("start-etcd: .*(removing|adding)", log(release, member)) for member in range(3))


def test_a_change_of_tls_is_refused(release: Release) -> None:
    with pytest.raises(Failed, match="the nodes of etcd cannot turn TLS off"):
        release.deploy({"etcd.replicas": 3})


def test_a_member_with_a_lost_disk_joins_again(release: Release) -> None:
    etcdctl(release, 0, "put", "written", "before")
    before = members(release)

    with Load(release.client(), "a"):
        lose_disks(release, 0)
        release.wait_for("etcd", 3)

    after = members(release)
    assert {name for name in before if after[name] != before[name]} == {"assay-etcd-0"}
    assert written(release, 0) == "before"


def test_a_member_with_a_lost_disk_waits_while_another_one_is_away(release: Release) -> None:
    before = members(release)
    release.kubectl("scale", "statefulset/assay-etcd", "--replicas=2")
    until(lambda: "assay-etcd-2" not in release.kubectl("get", "pods"))

    lose_disks(release, 1)
    until(lambda: "let it join: assay-etcd-0 assay-etcd-2" in log(release, 1))
    assert not passes(release, 1, "livenessProbe"), "etcd has started"

    release.kubectl("scale", "statefulset/assay-etcd", "--replicas=3")
    until(lambda: "joining" in log(release, 1))
    release.wait_for("etcd", 3)
    after = members(release)
    assert {name for name in before if after[name] != before[name]} == {"assay-etcd-1"}
    assert written(release, 1) == "before"


def test_two_lost_disks_leave_the_third_alive_with_its_data_and_scores_go_on(release: Release) -> None:
    with Load(release.client(), "a"):
        lose_disks(release, 1, 2)
        for member in (1, 2):
            until(lambda: "let it join: assay-etcd-0\n" in log(release, member))
            assert not passes(release, member, "livenessProbe"), "etcd has started"

        assert not passes(release, 0, "readinessProbe")
        assert passes(release, 0, "livenessProbe") and passes(release, 0, "startupProbe")
        assert written(release, 0) == "before"

    # the first step of a restore
    lose_disks(release, 0)
    release.wait_for("etcd", 3)
    assert written(release, 0) == ""
