"""Tests scripts/python.sh in a copy, with a stand-in for Python, so that nothing is installed."""

import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PYTHON = """#!/usr/bin/env bash
case "$*" in
    *'-m venv'*) mkdir -p "${!#}"/{bin,lib} && cp "$0" "${!#}/bin/python" ;;
    *'-m pip'*) [ ! -e interrupt ] || kill -9 $PPID; sleep 0.2; tee -a installs <"${!#}" >"$0.packages" ;;
    list) cat "$0.packages" ;;
esac
"""


class PythonTests(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(tempfile.mkdtemp(prefix="with space"))
        self.addCleanup(shutil.rmtree, self.root)
        shutil.copytree(ROOT / "scripts", self.root / "scripts")
        (self.root / "python").write_text(PYTHON)
        (self.root / "python").chmod(0o755)

        self.pins = self.root / ".config/python/base.txt"
        self.pins.parent.mkdir(parents=True)
        self.pins.write_text("a==1\n")

    def list_packages(self, callers: int = 1) -> list[str]:
        command = ["scripts/python.sh", "base", "python", "list"]
        variables = {**os.environ, "PYTHON": "./python"}
        pipe = subprocess.PIPE
        processes = [
            subprocess.Popen(command, cwd=self.root, env=variables, stdout=pipe, stderr=pipe, text=True)
            for _ in range(callers)
        ]
        return [process.communicate()[0] for process in processes]

    def test_concurrent_callers_share_one_install(self) -> None:
        self.assertEqual(self.list_packages(callers=3), ["a==1\n"] * 3)
        self.assertEqual((self.root / "installs").read_text(), "a==1\n")

    def test_an_interrupted_install_is_repeated(self) -> None:
        (self.root / "interrupt").touch()
        self.assertEqual(self.list_packages(), [""])
        (self.root / "interrupt").unlink()
        self.assertEqual(self.list_packages(), ["a==1\n"])
        self.assertEqual((self.root / "installs").read_text(), "a==1\n" * 2)

    def test_a_half_deleted_group_is_installed_again(self) -> None:
        self.list_packages()
        for part in ("bin", "lib"):
            shutil.rmtree(next(self.root.glob(f"target/python/*/{part}")))
            self.assertEqual(self.list_packages(), ["a==1\n"])
        self.assertEqual((self.root / "installs").read_text(), "a==1\n" * 3)

    def test_changed_pins_are_installed_beside_the_old_ones(self) -> None:
        for pins in ("a==1\n", "a==2\n", "a==1\n"):
            self.pins.write_text(pins)
            self.assertEqual(self.list_packages(), [pins])
        self.assertEqual((self.root / "installs").read_text(), "a==1\na==2\n")

    def test_every_package_has_an_exact_version(self) -> None:
        for file in ROOT.glob(".config/python/*.txt"):
            for line in file.read_text().splitlines():
                self.assertRegex(line, r"^#|^[\w.-]+==[\w.]+( ;|$)", file.name)
