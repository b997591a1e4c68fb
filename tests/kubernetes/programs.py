"""Runs a server that a test can kill, freeze and restart, and waits for conditions."""

import signal
import subprocess
import time
from contextlib import contextmanager


class Program:
    """A process that appends its output to DIRECTORY/NAME.log. Signals never reach its children."""

    def __init__(self, directory, name, words, env=None, is_ready=lambda: True):
        self.name, self.words, self.env, self.is_ready = name, [str(word) for word in words], env, is_ready
        self.log = directory / f"{name}.log"
        self.process = None

    def start(self):
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(self.words, env=self.env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        wait(f"{self.name} to start", lambda: self.assert_running() or self.is_ready(), 120)
        return self

    def assert_running(self):
        assert self.process.poll() is None, f"{self.name} exited:\n{self.log.read_text()[-2000:]}"

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def restart(self):
        self.kill()
        self.start()

    @contextmanager
    def killed(self):
        self.assert_running()
        self.kill()
        try:
            yield
        finally:
            self.start()

    @contextmanager
    def frozen(self):
        self.assert_running()
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)


def wait(what, condition, timeout_s=60, pause_s=0.2):
    """Returns the first true value of `condition()`."""
    __tracebackhide__ = True
    deadline = time.monotonic() + timeout_s
    while not (value := condition()):
        assert time.monotonic() < deadline, f"timed out after {timeout_s} s waiting for {what}"
        time.sleep(pause_s)
    return value


def run(*words, env=None, stdin="", timeout_s=300):
    """Returns the output of a command that must succeed."""
    words = [str(word) for word in words]
    result = subprocess.run(words, env=env, input=stdin, text=True, capture_output=True, timeout=timeout_s)
    assert result.returncode == 0, f"{' '.join(words)} exited with {result.returncode}: {result.stdout}{result.stderr}"
    return result.stdout.strip()
