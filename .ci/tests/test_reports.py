"""Tests the scripts that decide whether a run of CI has passed."""

import subprocess
import tempfile
import unittest
from pathlib import Path

CI = Path(__file__).resolve().parents[1]
NEW_REQUEST = """--- failure enum_variant_added: enum variant added on exhaustive enum ---
Failed in:
  variant Request:Call in core/src/requests/request.rs:700
"""


def run(*command, stdin=""):
    return subprocess.run(command, input=stdin, capture_output=True, encoding="utf-8", check=False)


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

    def test_step_that_has_not_run_fails_the_run(self):
        done = self.summary("semver")
        self.assertEqual(done.returncode, 1)
        self.assertRegex(done.stdout, "semver .* NOT RUN")


class AllowVariants(unittest.TestCase):
    def test_new_request_is_allowed(self):
        self.assertEqual(run(CI / "allow-variants", stdin=NEW_REQUEST).returncode, 0)

    def test_any_other_failure_is_refused(self):
        reports = [
            NEW_REQUEST + "  variant JobState:Paused in core/src/job/state.rs:9\n",
            NEW_REQUEST + "  variant Request:Other in scheduler/src/faktory.rs:9\n",
            NEW_REQUEST + "--- failure function_missing: pub fn removed or renamed ---\n",
            NEW_REQUEST.replace("  variant Request:Call", "another format"),
            "error: unsupported rustdoc format\n",
        ]
        for report in reports:
            self.assertEqual(run(CI / "allow-variants", stdin=report).returncode, 1, report)
