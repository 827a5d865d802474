"""Tests the scripts that decide whether a run of CI has passed."""

import subprocess
import tempfile
import unittest
from pathlib import Path

CI = Path(__file__).resolve().parents[1]


def run(*command):
    return subprocess.run(command, capture_output=True, encoding="utf-8", check=False)


class Summary(unittest.TestCase):
    def setUp(self):
        self.logs = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def record(self, step, log, passed=True):
        (self.logs / f"{step}.log").write_text(log, "utf-8")
        (self.logs / f"{step}.time").write_text("9 5 2\n")
        if passed:
            (self.logs / f"{step}.passed").touch()

    def summary(self, *steps):
        return run(CI / "summary", self.logs, "10", *steps)

    def test_skips_of_rust_and_python_are_counted(self):
        self.record("test", "test a ... SKIP(a): needs root\nok\n")
        self.record("python", "SKIPPED [3] tests/test_a.py:5: too old\ntest_b (B.test_b) ... skipped 'no tool'\n")
        done = self.summary("test", "python")
        self.assertEqual(done.returncode, 0)
        self.assertRegex(done.stdout, r"test +9 +7 +passed, 1 skipped\npython .* passed, 4 skipped")
        self.assertRegex(done.stdout, r"(?s)needs root.*too old.*no tool")

    def test_skips_of_node_are_counted_with_both_reporters(self):
        file = self.logs / "a.test.js"
        file.write_text('const { it } = require("node:test"); it("a"); it.skip("b"); it("c", { skip: "no tool" });')
        for reporter in "tap", "spec":
            self.record("node", run("node", "--test", f"--test-reporter={reporter}", file).stdout)
            self.assertRegex(self.summary("node").stdout, r"(?s)no tool.*passed, 2 skipped")

    def test_failed_step_fails_the_run(self):
        self.record("test", "test a ... FAILED\n", passed=False)
        self.record("site", "")
        done = self.summary("test", "site")
        self.assertEqual(done.returncode, 1)
        self.assertIn("test a ... FAILED", done.stdout)

    def test_error_of_a_failed_test_is_shown_after_any_number_of_log_lines(self):
        noise = '{"level":"INFO"}\n2027-01-05T20:18:26.919Z WARN retried\nprinted\n' * 10
        self.record("test", f"---- a stdout ----\n{noise}Error: one violation\nof S7\ntest a ... FAILED\n", passed=False)
        shown = self.summary("test").stdout
        self.assertIn("Error: one violation\nof S7\n", shown)
        self.assertNotRegex(shown, "INFO|WARN")

    def test_step_that_has_not_run_fails_the_run(self):
        done = self.summary("docs")
        self.assertEqual(done.returncode, 1)
        self.assertRegex(done.stdout, "docs .* NOT RUN")
