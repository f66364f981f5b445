"""Tests the report that ends a run of CI."""

import os
import subprocess
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
JUNIT = """<testsuites><testsuite>
    <testcase classname="rust" name="hub" time="1"><system-err>SKIPPED: no model\n</system-err></testcase>
    <testcase classname="python" name="trl" time="0"><skipped message="no TRL"/></testcase>
    <testcase classname="rust" name="bits" time="7"><failure message="panicked">panicked\n1 != 2</failure></testcase>
</testsuite></testsuites>"""


class ReportTests(unittest.TestCase):
    def test_it_names_stages_slow_tests_skips_and_failures(self) -> None:
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "tests.xml").write_text(JUNIT)
            variables = {**os.environ, "REPORT_FOLDER": folder}
            stage = subprocess.run([ROOT / "scripts/stage.sh", "build", "false"], env=variables, capture_output=True)
            report = subprocess.check_output([ROOT / "scripts/report.py", folder], text=True)

        self.assertEqual(stage.returncode, 1)
        self.assertIn("build: FAILED", report)
        self.assertIn("slowest of 3 tests\n     7 s  rust bits\n", report)
        self.assertIn("skipped themselves\n    python trl: no TRL\n    rust hub: no model\n\n", report)
        self.assertTrue(report.endswith("failed\n    rust bits: panicked 1 != 2\n"), report)
