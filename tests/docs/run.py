#!/usr/bin/env python3
"""Runs the commands in the README and the getting-started pages, and checks all relative Markdown links.

Usage: ROWEN=path/to/rowen tests/docs/run.py [--links-only]

A command must exit with 0, unless it has a comment with "exit code N". Variables and the working directory carry over
to the next command on the same page, as in a terminal. In a `console` block, a command follows `$ `, and must also print
the lines below it.
"""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from urllib.parse import unquote

sys.path.append(str(Path(__file__).resolve().parents[2]))
from dev.testbed import ROWEN, Failure, check, free_port, wait

ROOT = Path(__file__).resolve().parents[2]
# This page needs a Kubernetes cluster, so only its links are checked. `tests/kubernetes` tests the chart.
KUBERNETES = ROOT / "docs/getting-started/kubernetes.md"
# tests/slurm/guests.py runs this page beside Slurm.
GUESTS = ROOT / "docs/getting-started/guest-mode.md"
PLANNING = ROOT / "docs/getting-started/planning.md"  # It has no commands.
PAGES = [ROOT / "README.md", *sorted(set(ROOT.glob("docs/getting-started/*.md")) - {KUBERNETES, GUESTS, PLANNING})]
TIMEOUT_S = 60
# The pages are for an ordinary user.
READER = {"user": 65534, "group": 65534, "extra_groups": []} if os.geteuid() == 0 else {}
FENCE = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.M | re.S)
# A command with a here-document, or a line with its continuation lines.
COMMAND = re.compile(r"^[^\n]*<<'(\w+)'\n.*?^\1$|^ *[^#\s](?:\\\n|[^\n])*", re.M | re.S)
SESSION = re.compile(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", re.M)
SKIPPED = re.compile(r"(sudo |\w+=\S+ )?(cargo|apt-get) ")
DAEMON = re.compile(r"(?:\w+=\S+ )*rowen (dev|serve|agent)\b")
# The ports that the pages use for replicas.
PORTS = ("7077", "7078", "7079")


def stop(process):
    with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
        os.killpg(process.pid, signal.SIGTERM)
        process.wait(20)
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


class Terminal:
    """Runs the commands of one page in `home`. `cleanup` stops their processes in reverse order."""

    def __init__(self, home, cleanup):
        self.home, self.cleanup = home, cleanup
        self.ports = {port: free_port() for port in PORTS}
        self.port = self.ports[PORTS[0]]
        shutil.copytree(ROOT / "examples", home / "examples")
        (home / "bin").mkdir()
        # That user may be unable to enter the directory of the binary.
        shutil.copy(ROWEN, home / "bin/rowen")
        for path in [home, *home.rglob("*")] if READER else []:
            os.chown(path, READER["user"], READER["group"])
        self.env = {
            "PATH": f"{home}/bin:{os.environ['PATH']}",
            "HOME": str(home),
            "PWD": str(home),
            "ROWEN_ADDR": f"127.0.0.1:{self.port}",
        }

    def spawn(self, script):
        with open(self.home / "output", "a") as output:
            return subprocess.Popen(
                ["bash", "-a", "-o", "pipefail", "-c", script], cwd=self.env["PWD"], env=self.env,
                stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True, **READER,
            )

    def run(self, command):
        command = re.sub(r":(\d+)\b", lambda port: f":{self.ports.get(port[1], port[1])}", command)
        if daemon := DAEMON.match(command):
            return self.start(daemon[1], re.sub(r"\s+#.*", "", command).rstrip("& "))
        documented = re.search(r"#.*exit code (\d+)", command)
        expected = int(documented[1]) if documented else 0
        process = self.spawn(f"trap 'env -0 > ~/env' EXIT\n{command}")
        try:
            code = process.wait(TIMEOUT_S)
        finally:
            stop(process)
        if code != expected:
            raise Failure(f"exited with {code}, expected {expected}")
        self.env = dict(entry.split("=", 1) for entry in (self.home / "env").read_text().split("\0") if entry)

    def expect(self, command, shown):
        """Runs a command of a session. It ignores the order of words, because timing decides which nodes a job gets."""
        printed = self.home / "printed"

        def matches():
            self.run(f"{command} >{printed} 2>&1")
            return sorted(printed.read_text().split()) == sorted(shown.split())

        # A reader looks at the cluster after the previous command has taken effect.
        if " show" in command:
            with contextlib.suppress(Failure):
                wait("the output", matches, TIMEOUT_S)
        check(matches(), f"printed:\n{printed.read_text()}")

    def start(self, kind, command):
        if kind == "dev":
            command += f" --listen 127.0.0.1:{self.port} --ready-file ~/ready"
        process = self.spawn(f"exec env {command}")
        self.cleanup.callback(stop, process)
        # `rowen dev` runs in another terminal. The page itself must wait for its background processes.
        if kind == "dev":
            wait("`rowen dev`", lambda: (self.home / "ready").exists() or process.poll() is not None, TIMEOUT_S)
            check(process.returncode is None, f"exited with {process.returncode} before it was ready")


def check_page(page):
    name = page.relative_to(ROOT)
    commands = []
    for language, block in FENCE.findall(page.read_text()):
        if language == "sh":
            commands += [(match[0].strip(), "") for match in COMMAND.finditer(block)]
        elif language == "console":
            commands += SESSION.findall(block)
    commands = [(command, shown) for command, shown in commands if not SKIPPED.match(command)]
    if not commands:
        return [f"{name}: no command to run"]
    with tempfile.TemporaryDirectory(prefix="rowen-docs-") as home, contextlib.ExitStack() as cleanup:
        terminal = Terminal(Path(home), cleanup)
        for command, shown in commands:
            try:
                if shown:
                    terminal.expect(command, shown)
                else:
                    terminal.run(command)
            except (Failure, subprocess.TimeoutExpired) as error:
                logs = [Path(home, "output"), *Path(terminal.env["PWD"]).glob("*.log")]
                tails = [line for log in logs for line in log.read_text().splitlines()[-10:]]
                return ["\n    ".join([f"{name}: `{command}`: {error}", *tails])]
    print(f"{name}: {len(commands)} commands ok", flush=True)
    return []


def anchors(page):
    """Returns the anchors that GitHub generates for the headings of a page."""
    found = set()
    for heading in re.findall(r"^#+ +(.*)", FENCE.sub("", page.read_text()), re.M):
        slug = re.sub(r"\]\([^)]*\)|[^\w -]", "", heading.strip().lower()).replace(" ", "-")
        anchor, repeats = slug, 0
        while anchor in found:
            repeats += 1
            anchor = f"{slug}-{repeats}"
        found.add(anchor)
    return found


def check_links():
    listed = subprocess.check_output(["git", "ls-files", "-zco", "--exclude-standard", "*.md"], cwd=ROOT, text=True)
    errors, count = [], 0
    for name in filter(None, listed.split("\0")):
        page = ROOT / name
        prose = re.sub(r"`[^`\n]*`", "", FENCE.sub("", page.read_text()))
        for link in re.findall(r"(?:\]\(|^\[[^\]^]+\]: +)([^)\s]+)", prose, re.M):
            if re.match(r"[a-z]+:", link):
                continue
            count += 1
            path, _, anchor = unquote(link).partition("#")
            target = page.parent / path if path else page
            if not target.exists():
                errors.append(f"{name}: {link}: no such file")
            elif anchor and target.suffix == ".md" and anchor not in anchors(target):
                errors.append(f"{name}: {link}: no such heading")
    print(f"{count} links checked", flush=True)
    return errors if count else ["no links found"]


def main():
    if sys.argv[1:] != ["--links-only"] and (sys.argv[1:] or "ROWEN" not in os.environ):
        sys.exit(__doc__)
    # Exit through an exception, so that the background processes are stopped.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    errors = check_links()
    for page in [] if sys.argv[1:] else PAGES:
        errors += check_page(page)
    for error in errors:
        print(f"error: {error}")
    sys.exit(1 if errors else 0)


if __name__ == "__main__":
    main()
