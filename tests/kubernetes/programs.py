"""Runs a server that a test can kill, freeze and restart."""

import signal
from contextlib import contextmanager

from dev.testbed import check_running, spawn, wait
from dev.testbed import output as run

__all__ = ["Program", "run", "wait"]


class Program:
    """A process that appends its output to DIRECTORY/NAME.log. Signals never reach its children."""

    def __init__(self, directory, name, words, env=None, is_ready=lambda: True):
        self.name, self.words, self.env, self.is_ready = name, [str(word) for word in words], env, is_ready
        self.log = directory / f"{name}.log"
        self.process = None

    def start(self):
        self.process = spawn(*self.words, log=self.log, env=self.env)
        wait(f"{self.name} to start", lambda: self.assert_running() or self.is_ready(), 120)
        return self

    def assert_running(self):
        check_running(self.process, self.log)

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
