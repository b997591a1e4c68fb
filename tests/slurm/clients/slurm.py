"""Helpers for the client tests, which call the Slurm commands on the PATH."""

import pathlib

from harness import ROOT

from dev import testbed
from dev.testbed import wait

PROGRAMS = pathlib.Path(__file__).resolve().with_name("programs")
FRAMEWORK_PROGRAMS = ROOT / "tests/frameworks/programs"
LIMIT_S = 240  # On a busy machine, imports alone can take minutes.


def run(*words: object, code: int = 0) -> str:
    """Returns the standard output of a command, which must exit with `code`."""
    return testbed.run(*words, timeout_s=LIMIT_S, good=(code,)).stdout


def field(job: str, name: str) -> str:
    """Returns one of a job's accounting fields."""
    return run("sacct", "-X", "--noheader", "--parsable2", "-j", job, "-o", name).strip()


def final_state(job: str) -> str:
    """Waits for a job to finish, and returns its state without the `by UID` of a canceled job."""
    def finished() -> str | None:
        state = field(job, "State").partition(" ")[0]
        return None if state in ("", "PENDING", "RUNNING", "COMPLETING", "REQUEUED") else state
    return wait(f"job {job} to finish", finished, LIMIT_S)


def sbatch(script: str, *arguments: object) -> str:
    """Submits a script of `programs/`, and returns the job ID."""
    return run("sbatch", "--parsable", PROGRAMS / script, *arguments).strip()


def output(job: str) -> str:
    """Returns the job's default output file, as far as it is written."""
    file = pathlib.Path(f"slurm-{job}.out")
    return file.read_text() if file.exists() else ""


def completed_output(job: str) -> str:
    """Waits for a job to succeed, and returns its default output file."""
    state = final_state(job)
    assert state == "COMPLETED", f"job {job} is {state}: {output(job)[-3000:]}"
    return output(job)
