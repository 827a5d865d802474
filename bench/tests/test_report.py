"""Tests the path from a measurement to the published page."""

import contextlib
import io
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from lib import results, tables
from lib.figures import Record, Rows
from lib.peers import BENCH, ROOT
from lib.sizing import TRIES, Sizer


def rounds(*rates: float, peer: str = "Windlass", secs: float = 5) -> list[Record]:
    return [{"peer": peer, "test": "bulk", "rate": rate, "secs": secs} for rate in rates]


class Figures(unittest.TestCase):
    def test_figure_shows_median_and_range(self) -> None:
        self.assertEqual(Rows(rounds(9_000, 1_000, 2_000)).figure("bulk").text(), "2,000 (1,000 to 9,000)")

    def test_missing_short_or_failed_round_marks_figure_and_ratio(self) -> None:
        sound = Rows(rounds(4, 4, 4)).figure("bulk")
        for third in ([], rounds(2, secs=4.9), [{**rounds(2)[0], "error": "crashed"}]):
            figure = Rows(rounds(1, 3) + third).figure("bulk")
            self.assertEqual((figure.text(), sound.ratio(figure)), ("2 (1 to 3) †", "2.00 †"))

    def test_ratio_uses_the_better_redis_which_is_bold_if_ahead(self) -> None:
        rows = Rows(rounds(2, 2, 2) + rounds(1, 1, 1, peer="Redis list") + rounds(4, 4, 4, peer="Redis stream"))
        self.assertIn("| 2 (2 to 2) | 1 (1 to 1) | **4** (4 to 4) | 0.50 |", tables.redis(rows))


class Measuring(unittest.TestCase):
    def test_short_run_is_repeated_with_more_jobs(self) -> None:
        self.assertGreaterEqual(Sizer(5).run("key", 10, lambda jobs: {"n": jobs, "secs": jobs / 1_000})["secs"], 5)

    def test_run_that_stays_short_is_returned_after_the_last_try(self) -> None:
        runs = [{"n": 1, "secs": 1}] * TRIES
        self.assertEqual((Sizer(5).run("key", 10, lambda _: runs.pop())["secs"], runs), (1, []))

    def test_stored_command_has_no_local_paths(self) -> None:
        argv = ["/src/bench/compare", "--windlass", "/tmp/w", "--suite", "redis", "--save=/tmp/r"]
        self.assertEqual(results.command(argv), "bench/compare --suite redis")


class Report(unittest.TestCase):
    def setUp(self) -> None:
        self.root = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, self.root)
        recorder = results.Recorder(self.root / "docs" / "benchmarks" / "redis.jsonl")
        with contextlib.redirect_stderr(io.StringIO()):
            with recorder.turn(1, "Redis list", durable=True):
                raise OSError("the port is in use")
            with recorder.turn(1, "Windlass", durable=True):
                recorder.add("bulk", {"rate": 1_234, "secs": 5})
        (self.root / "docs/operations").mkdir()
        self.page: Path = Path(shutil.copy(ROOT / "docs/operations/benchmarks.md", self.root / "docs/operations"))
        self.readme: Path = self.root / "README.md"
        self.readme.write_text("before\n<!-- headlines -->\nstale\n<!-- /headlines -->\nafter\n")

    def report(self, *flags: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-B", str(BENCH / "report"), "--root", str(self.root), *flags]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def test_check_fails_until_the_report_is_written(self) -> None:
        self.assertEqual(self.report("--check").returncode, 1)
        self.assertIn("stale", self.readme.read_text())
        self.assertEqual([self.report().returncode, self.report("--check").returncode], [0, 0])
        self.assertRegex(self.readme.read_text(), r"(?s)^before\n.*1,234 †.*† Unreliable.*\nafter\n$")

    def test_failed_rival_is_reported_and_the_other_figure_appears_once(self) -> None:
        self.assertIn("the port is in use", self.report().stderr)
        self.assertIn("† | failed |", self.page.read_text())
        self.assertEqual(self.page.read_text().count("1,234 ("), 1)

    def test_latency_is_shown_with_the_time_to_the_confirmation(self) -> None:
        recorder = results.Recorder(self.root / "docs" / "benchmarks" / "redis.jsonl")
        with contextlib.redirect_stderr(io.StringIO()), recorder.turn(1, "Windlass", durable=True):
            recorder.add("lat", {"secs": 5, "p50_us": 300, "put_p50_us": 700})
        self.report()
        self.assertRegex(self.readme.read_text(), "starts 300 .* follows at 700 ")

    def test_page_without_marks_is_refused(self) -> None:
        self.readme.write_text("<!-- headlines -->\n")
        self.assertIn("are missing", self.report().stderr)
