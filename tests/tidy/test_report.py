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
            report = subprocess.run([ROOT / "scripts/report.py", folder], capture_output=True, text=True).stdout

        self.assertEqual(stage.returncode, 1)
        self.assertIn("build: FAILED", report)
        self.assertIn("slowest of 3 tests\n     7 s  rust bits\n", report)
        self.assertIn("skipped themselves\n    python trl: no TRL\n    rust hub: no model\n\n", report)
        self.assertIn("failed\n    rust bits: panicked 1 != 2\n", report)

    def test_a_skip_fails_the_run_unless_it_is_listed(self) -> None:
        listed = "a long message " * 20 + "so only the emulation is tested"
        for content, status in [
            ("", 0),
            (f"<system-out>SKIPPED: {listed}</system-out>", 0),
            (f'<skipped message="{listed}"/>', 0),
            (f"<system-err>SKIPPED: {listed}\nSKIPPED: no npm</system-err>", 1),
            ('<skipped message="no numpy"/>', 1),
            (f'<skipped message="collection skipped">{listed}</skipped>', 0),
            ('<skipped message="collection skipped">no numpy</skipped>', 1),
            ("<skipped/>", 1),
        ]:
            with self.subTest(content), tempfile.TemporaryDirectory() as folder:
                Path(folder, "scripts").symlink_to(ROOT / "scripts")
                Path(folder, "tests.xml").write_text(f"<testsuite><testcase>{content}</testcase></testsuite>")
                command = ["scripts/with-report.sh", "cp", "tests.xml", "target/report"]
                done = subprocess.run(command, cwd=folder, capture_output=True, text=True)

                self.assertEqual(done.returncode, status, done.stderr)
                self.assertEqual(".ci/skips.txt" in done.stdout, status == 1)
