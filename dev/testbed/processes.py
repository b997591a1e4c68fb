"""Runs commands and starts servers. Each word of a command is converted with `str`."""

import ctypes
import os
import shutil
import signal
import subprocess
import threading
from collections.abc import Container, Mapping
from functools import partial
from pathlib import Path
from typing import TypedDict, Unpack

from .outcomes import Failure

_PROGRAM = os.environ.get("ROWEN", "target/release/rowen")
ROWEN = os.path.realpath(shutil.which(_PROGRAM) or _PROGRAM)
# The exit codes of a successful `rowen submit`. Code 3 means that the job has to wait.
ACCEPTED = (0, 3)
_PR_SET_PDEATHSIG = 1


class Options(TypedDict, total=False):
    env: Mapping[str, str] | None
    cwd: Path
    # Default: no input.
    stdin: str
    # Default: 300.
    timeout_s: float
    # The exit codes that are no failure, or None for all. Default: only 0.
    good: Container[int] | None


def run(*words: object, **options: Unpack[Options]) -> subprocess.CompletedProcess[str]:
    """Runs a command and captures its output. Raises `Failure` after a timeout or an unexpected exit code."""
    command, text = [str(word) for word in words], options.get("stdin")
    try:
        done = subprocess.run(
            command,
            env=options.get("env"),
            cwd=options.get("cwd"),
            input=text,
            stdin=subprocess.DEVNULL if text is None else None,
            timeout=options.get("timeout_s", 300),
            capture_output=True,
            errors="replace",
        )
    except subprocess.TimeoutExpired as error:
        raise Failure(f"`{' '.join(command)}` timed out after {error.timeout:.0f} s") from None
    good = options.get("good", (0,))
    if good is not None and done.returncode not in good:
        raise Failure(f"`{' '.join(command)}` exited with {done.returncode}: {done.stdout[-2000:]}{done.stderr}")
    return done


def output(*words: object, **options: Unpack[Options]) -> str:
    """Like `run`, but returns the standard output without surrounding whitespace."""
    return run(*words, **options).stdout.strip()


def spawn(*words: object, log: Path, env: Mapping[str, str] | None, cwd: Path | None = None) -> subprocess.Popen[bytes]:
    """Starts a server that appends its output to `log`. If the main thread starts it, it dies with this program."""
    # The kernel sends the signal when the parent *thread* exits, which would be too early for other threads.
    is_main = threading.current_thread() is threading.main_thread()
    follow = partial(ctypes.CDLL(None).prctl, _PR_SET_PDEATHSIG, signal.SIGKILL) if is_main else None
    command = [str(word) for word in words]
    with log.open("ab") as file:
        return subprocess.Popen(
            command, env=env, cwd=cwd, stdin=subprocess.DEVNULL, stdout=file, stderr=file, preexec_fn=follow
        )


def check_running(process: subprocess.Popen[bytes], log: Path) -> None:
    """Fails with the end of a server's log if the server has exited."""
    if process.poll() is not None:
        raise Failure(f"{log.stem} exited with {process.returncode}:\n{log.read_text(errors='replace')[-2000:]}")


def clean_env(*prefixes: str) -> dict[str, str]:
    """Returns the environment without Rowen's variables, which could name a real cluster, or those with `prefixes`."""
    return {name: value for name, value in os.environ.items() if not name.startswith(("ROWEN_", *prefixes))}
