#!/usr/bin/env python3
"""Tests that figures.py publishes the latest measurements, and detects pages that differ from them."""

import subprocess
import sys
import tempfile
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from dev.benches.compare_test import figure, report  # noqa: E402
from dev.benches.figures import quantity  # noqa: E402

README, PAGE, FIGURES = "README.md", "docs/page.md", "dev/benches/figures.csv"
RESULTS, TABLES = "dev/benches/results.csv", "dev/benches/tables.txt"
FILES = {
    README: "Prose.\n",
    PAGE: "<!-- generated: times -->\n<!-- end -->\nProse.\n<!-- generated: missed-targets -->\n<!-- end -->\n",
    FIGURES: """benchmark,name,figure,case,measure,pick,unit,value,release,commit,machine
bench,slowest,time,.*,value,max,ms,4,1.0.0-dev,aaaaaaaa,old
bench,peer,time,.*,value of etcd,min,ms,2,1.0.0-dev,aaaaaaaa,old
build,demo,,,,,s,200,1.0.0-dev,aaaaaaaa,old
""",
    RESULTS: """benchmark,figure,case,measure,better,recorded,tolerance,target,label
bench,time,.*,value,lower,4,1.5,5,Latency
""",
    TABLES: "[times]\n| Of | Time |\n|---|---|\n| Bench | {bench.slowest}, {bench.peer} |\n| Build | {build.demo} |\n",
    "dev/xtask/src/releases.rs": f'Release {{\n    version: "1.0.0",\n    commit: "{"b" * 40}",\n}}',
    "Cargo.toml": '[workspace.package]\nversion = "1.1.0"\n',
}
ORIGIN = ("--commit", "b" * 40, "--machine", "new, 2 cores")


class FiguresTest(unittest.TestCase):
    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.root = Path(directory.name)
        for name, text in FILES.items():
            (self.root / name).parent.mkdir(parents=True, exist_ok=True)
            (self.root / name).write_text(text)
        self.call("write")

    def read(self, name: str) -> str:
        return (self.root / name).read_text()

    def call(self, *words: str, error: str = "") -> None:
        """Runs the script. If an error is expected, no file may change."""
        before = [self.read(name) for name in FILES]
        command = [sys.executable, str(Path(__file__).with_name("figures.py")), "--root", str(self.root), *words]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 1 if error else 0, done.stderr)
        if error:
            self.assertRegex(done.stderr, f"^error: .*{error}")
            self.assertEqual([self.read(name) for name in FILES], before)

    def record(self, text: str, error: str = "", name: str = "bench.json") -> None:
        (self.root / name).write_text(text)
        self.call("record", *ORIGIN, str(self.root / name), error=error)

    def test_a_table_from_one_run_has_a_caption(self) -> None:
        expected = "| Build | 3 min 20 s |\n\nMeasured with Rowen 1.0.0-dev (`aaaaaaaa`, old).\n<!-- end -->\nProse.\n"
        self.assertIn(expected, self.read(PAGE))

    def test_the_readme_names_only_the_releases(self) -> None:
        (self.root / README).write_text("<!-- generated: times -->\n<!-- end -->\n")
        self.call("write")
        self.assertIn("| Build | 3 min 20 s |\n\nMeasured with Rowen 1.0.0-dev.\n<!-- end -->", self.read(README))
        self.call("set", *ORIGIN, "build.demo=1")
        self.assertIn("| Build | 1 s |\n\nMeasured with Rowen 1.0.0-dev and 1.0.0.\n<!-- end -->", self.read(README))
        self.assertIn("`bbbbbbbb`", self.read(PAGE))

    def test_a_range_covers_the_measured_figures_that_match(self) -> None:
        (self.root / TABLES).write_text(FILES[TABLES].replace("{build.demo}", "{trace-?.gain range}"))
        self.call("write", error="matches no figure")
        (self.root / FIGURES).write_text(FILES[FIGURES] + "".join(f"trace-{n},gain,,,,,,,,,\n" for n in (1, 2, 3, 10)))
        self.call("set", *ORIGIN, "trace-10.gain=9")
        self.assertIn("| Build | – |", self.read(PAGE))
        self.call("set", *ORIGIN, "trace-1.gain=4", "trace-3.gain=-0.2")
        self.assertIn("| Build | −0.2 to +4.0 | 1.0.0 (`bbbbbbbb`, new, 2 cores) |", self.read(PAGE))

    def test_a_regression_is_published_and_keeps_the_baseline(self) -> None:
        self.record(report(figure(30, peer="etcd", peer_value=8), figure(20, peer="etcd", peer_value=7)))
        self.assertIn("| Bench | 30 ms, 7 ms | 1.0.0 (`bbbbbbbb`, new, 2 cores) |", self.read(PAGE))
        self.assertIn("| Build | 3 min 20 s | 1.0.0-dev (`aaaaaaaa`, old) |", self.read(PAGE))
        self.assertEqual(self.read(RESULTS), FILES[RESULTS])
        self.call("check")

    def test_a_commit_between_releases_is_a_development_build(self) -> None:
        # One commit without the history of the releases is all that a shallow clone has.
        git = ["git", "-C", str(self.root), "-c", "user.name=Test", "-c", "user.email=test@example.com"]
        for words in (["init"], ["add", "Cargo.toml"], ["commit", "--no-verify", "--no-gpg-sign", "-m", "Test"]):
            subprocess.run([*git, *words], capture_output=True, check=True)
        head = subprocess.check_output([*git, "rev-parse", "HEAD"], text=True).strip()
        self.call("set", *ORIGIN, "--commit", head, "build.demo=1")
        self.assertIn(f"| Build | 1 s | 1.1.0-dev (`{head[:8]}`, new, 2 cores) |", self.read(PAGE))
        self.call("set", *ORIGIN, "--commit", "c" * 40, "build.demo=2", error="fetch that commit")

    def test_a_target_is_listed_until_it_is_met(self) -> None:
        (self.root / FIGURES).write_text(FILES[FIGURES].replace("4,1.0.0-dev,aaaaaaaa,old", ",,,"))
        self.call("write")
        self.assertIn("| Latency | – | at most 5 ms |", self.read(PAGE))
        self.call("set", *ORIGIN, "bench.slowest=5.1")
        self.assertIn("| Latency | 5.1 ms | at most 5 ms |", self.read(PAGE))
        self.call("set", *ORIGIN, "bench.slowest=5")
        self.assertNotIn("Latency", self.read(PAGE))

    def test_a_difference_has_its_sign_and_its_error(self) -> None:
        (self.root / TABLES).write_text(FILES[TABLES].replace("{build.demo}", "{build.demo ±}"))
        self.call("write", error="not defined")
        (self.root / FIGURES).write_text(FILES[FIGURES] + "build,demo_error,,,,,s,0.46,1.0.0-dev,aaaaaaaa,old\n")
        for value, text in [("3.96", "+4.0 ± 0.5"), ("-26.04", "−26.0 ± 0.5"), ("-0.01", "+0.0 ± 0.5")]:
            self.call("set", *ORIGIN, f"build.demo={value}")
            self.assertIn(f"| Build | {text} |", self.read(PAGE))

    def test_the_check_fails_after_an_edit(self) -> None:
        for name, old, new, error in [
            (PAGE, "4 ms", "3 ms", "page.md differ"),
            (PAGE, "<!-- end -->\nProse", "Prose", "lacks its"),
            (PAGE, "<!-- generated: times -->", "", "no page includes"),
            (PAGE, "times", "rates", "no table rates"),
            (FIGURES, "old", "other", "page.md differ"),
            (FIGURES, "1.0.0-dev", "", "no valid release"),
            (FIGURES, "peer", "slowest", "same name"),
            (RESULTS, ",5,", ",3,", "page.md differ"),
            (RESULTS, ".*", "small", "a target needs"),
            (TABLES, "build.demo", "build.tests", "not defined"),
        ]:
            text = self.read(name)
            (self.root / name).write_text(text.replace(old, new))
            self.call("check", error=error)
            (self.root / name).write_text(text)

    def test_invalid_input_records_nothing(self) -> None:
        self.record(report(figure(1, peer="etcd", peer_value=1), ok=False), "no job is lost")
        self.record(report(figure(1)), "no such figure")
        self.record(report(figure(1)), "selects nothing", "build.json")
        self.call("set", *ORIGIN, "build.demo=1", "build.tests=1", error="no figure build.tests")
        self.call("set", *ORIGIN, "build.demo=5min", error="the unit is s")
        self.call("set", *ORIGIN, "--commit", "HEAD", "build.demo=1", error="must be a hash")

    def test_concurrent_runs_keep_all_measurements(self) -> None:
        # A long file makes the runs overlap.
        (self.root / FIGURES).write_text(FILES[FIGURES] + "".join(f"many,{n},,,,,s,,,,\n" for n in range(5000)))
        with ThreadPoolExecutor(8) as pool:
            list(pool.map(lambda n: self.call("set", *ORIGIN, f"many.{n}=1"), range(8)))
        self.assertEqual(self.read(FIGURES).count("bbbbbbbb"), 8)

    def test_quantities_are_readable(self) -> None:
        for value, unit, expected in [
            (2144, "ms", "2.14 s"),
            (0.049, "s", "49 ms"),
            (0, "s", "0 s"),
            (-0.02, "ms", "-20 µs"),
            (179.7, "s", "3 min"),
            (18_500_000, "bytes", "18.5 MB"),
            (7115, "", "7,115"),
            (98.78, "%", "98.78%"),
            (1.016, "×", "1.02×"),
            (5_234_567, "$", "$5.23 million"),
        ]:
            self.assertEqual(quantity(value, unit), expected)


if __name__ == "__main__":
    unittest.main()
