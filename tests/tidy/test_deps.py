"""Tests scripts/deps.sh on a PATH that has only stand-ins, so that nothing is installed."""

import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
ETCD = {"etcd": "", "etcdctl": ""}


def python(minor: int) -> dict[str, str]:
    """Returns a stand-in for `python3 -c` of Python 3.MINOR."""
    return {"python3": f'"{sys.executable}" -c "import sys; sys.version_info = (3, {minor}, 0); $2"'}


def run(command: str, programs: dict[str, str]) -> subprocess.CompletedProcess[str]:
    """Runs a script of the repository. `programs` has the shell code of each stand-in."""
    with tempfile.TemporaryDirectory() as folder:
        for name in ("bash", "env", "sed"):
            Path(folder, name).symlink_to(str(shutil.which(name)))
        for name, code in programs.items():
            Path(folder, name).write_text(f"#!/bin/sh\n{code}\n")
            Path(folder, name).chmod(0o755)
        return subprocess.run(command.split(), cwd=ROOT, env={"PATH": folder}, capture_output=True, text=True)


class DepsTests(unittest.TestCase):
    def assert_missing(self, done: subprocess.CompletedProcess[str], name: str) -> None:
        self.assertEqual((done.returncode, done.stdout), (1, ""))
        self.assertIn(f"missing: {name}", done.stderr)

    def test_python_39_is_enough_for_the_demo_but_not_for_tests(self) -> None:
        self.assertEqual(run("scripts/deps.sh demo", ETCD | python(9)).returncode, 0)
        self.assertEqual(run("scripts/deps.sh test", ETCD | python(10)).returncode, 0)
        self.assert_missing(run("scripts/deps.sh test", ETCD | python(9)), "Python 3.10 or later")

    def test_no_build_starts_without_protoc_and_its_files(self) -> None:
        compilers = {"cc": "", "c++": "", "cargo": "echo compiling >&2"}
        for command in ("scripts/binary.sh", "scripts/binary.sh --release", "scripts/dev-cargo.sh test"):
            self.assertEqual(run(command, compilers | {"protoc": "", "tail": "sed d"}).stderr, "compiling\n")
            self.assert_missing(run(command, compilers), "protoc")
            self.assert_missing(run(command, compilers | {"protoc": "exit 1"}), "protoc")

    def test_the_user_is_told_if_apt_has_started_etcd(self) -> None:
        root = {"id": "echo 0", "apt-get": ""}
        remedy = "systemctl disable --now etcd"
        self.assertIn(remedy, run("scripts/deps.sh test", root).stderr)
        self.assertNotIn(remedy, run("scripts/deps.sh test", root | ETCD).stderr)
        self.assertNotIn(remedy, run("scripts/deps.sh test", root | {"apt-get": "exit 1"}).stderr)
