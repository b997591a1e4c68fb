"""Runs Open MPI programs as steps, through the real OpenPMIx library. run.sh calls this.

MPI_PREFIX selects the installation of Open MPI (default: /usr). PMIX_LIBRARY_DIR selects the server's library.
"""

import os
import pathlib
import subprocess
import sys
import tempfile

import harness
from harness import ROWEN, WORK, rowen

PREFIX = os.environ.get("MPI_PREFIX", "/usr")
PROGRAM = WORK / "mpi_ranks"
IS_ISOLATED = "ROWEN_AGENT_CPUSETS" in os.environ
SETTINGS = {
    # The simulated nodes share the loopback interface and a few cores.
    "OMPI_MCA_pml": "ob1",
    "OMPI_MCA_btl": "self,vader,tcp",
    "OMPI_MCA_btl_tcp_if_include": "lo",
    "OMPI_MCA_mpi_yield_when_idle": "1",
    "HWLOC_COMPONENTS": "-gl,-opencl",
    "LD_LIBRARY_PATH": os.environ.get("PMIX_LIBRARY_DIR", ""),
}


def srun(*words: object, code: int = 0, **env: str) -> subprocess.CompletedProcess[str]:
    """Runs a PMIx step on four nodes, and checks its exit code and that it removes its directories."""
    report = 'echo "$PMIX_SERVER_TMPDIR" >>dirs; exec "$@"'
    command = ["srun", "--mpi=pmix", "--nodes=4", "--ntasks=10", "--gpus-per-node=8", "sh", "-c", report, "sh"]
    if IS_ISOLATED:
        command.insert(1, "--cpu-bind=cores")
    (WORK / "dirs").write_text("")
    done = subprocess.run([*command, *map(str, words)], executable=ROWEN, env=os.environ | SETTINGS | env, cwd=WORK,
                          text=True, stdin=subprocess.DEVNULL, capture_output=True, timeout=120)
    assert done.returncode == code, f"exit code {done.returncode}: {done.stdout}{done.stderr}"
    left = [name for name in (WORK / "dirs").read_text().splitlines() if pathlib.Path(name).exists()]
    assert not left, f"the step left {left}"
    return done


def all_reduce() -> None:
    done = srun(PROGRAM)
    assert done.stdout == "10 ranks on 4 nodes: 55\n" * 10, done.stdout + done.stderr


def fails(message: str, code: int, *words: object, **env: str) -> None:
    errors = srun(*words, code=code, **env).stderr
    assert message in errors, errors


def skips_mpi(rank: int, is_late: bool) -> None:
    """`rank` and all higher ranks exit with 0, either before the others start or while those wait in MPI_Init."""
    early, late = ("", "sleep 3;") if is_late else ("sleep 1;", "")
    script = f"[ $SLURM_PROCID -lt {rank} ] || {{ {late} exit 0; }}; {early} exec {PROGRAM}"
    fails(f"rank {rank}: exited, but other ranks are waiting for it", 1, "sh", "-c", script)


def without_mpi() -> None:
    assert srun("sh", "-c", "sleep 0.$SLURM_PROCID").stderr == ""


def setting_is_unusable() -> None:
    errors = srun("true", code=125, PMIX_MCA_psec="absent").stderr
    assert "its output: A requested component" in errors and "check or unset PMIX_MCA_psec\n" in errors, errors


def settings_apply() -> None:
    """Guards against a run of pmix_isolated.sh in which the agents' settings have no effect."""
    with tempfile.NamedTemporaryFile(dir="/dev/shm") as outside:
        script = f'test ! -e {outside.name} && test -n "$SLURM_CPU_BIND_LIST" && exec {PROGRAM}'
        assert srun("sh", "-c", script).stdout == "10 ranks on 4 nodes: 55\n" * 10


def lists_types() -> None:
    listed = subprocess.check_output(["srun", "--mpi=list"], executable=ROWEN, text=True)
    assert listed.startswith("MPI plugin types are...\n") and "\tpmix\n" in listed, listed


def workers_on_one_node() -> None:
    step = f"rowen step --mpi=pmix --tasks-per-node 2 -- {PROGRAM}"
    settings = [f"--env={name}={value}" for name, value in SETTINGS.items()]
    job = rowen("submit", "--parsable", "--batch", "--workers", 2, "--gpus", 2, *settings, "--",
                "sh", "-ec", f"rowen step -- printenv ROWEN_NODE; {step} & {step} && wait $!", good=(0, 3)).strip()
    harness.wait_for_end(job)
    first, second, *sums = harness.logs(job, 0).splitlines()
    assert first == second, f"the workers ran on {first} and {second}"
    assert sums == ["4 ranks on 2 nodes: 10"] * 8, sums


def server_crashes() -> None:
    # The server is a sibling of the tasks.
    kill = '[ $SLURM_PROCID != 9 ] || kill -KILL $(pgrep --parent $PPID --full "^rowen shim-pmix"); exec sleep 600'
    fails("PMIx: the server exited unexpectedly", 1, "sh", "-c", kill)


def library_is_unusable() -> None:
    directory = WORK / "broken"
    directory.mkdir(exist_ok=True)
    (directory / "libpmix.so.2").write_text("")
    fails("install OpenPMIx 3.2 or later on every node", 125, "true", LD_LIBRARY_PATH=str(directory))


source = pathlib.Path(__file__).with_name("programs") / "mpi_ranks.c"
subprocess.run([f"{PREFIX}/bin/mpicc", "-o", PROGRAM, source], env=os.environ | {"OMPI_CC": "cc"}, check=True)
UNFINALIZED = "rank 9: exited without calling MPI_Finalize"
ISOLATED = [("bound ranks in a private /dev/shm", settings_apply)] if IS_ISOLATED else []
sys.exit(harness.run_cases(f"PMIx with {PREFIX}", [
    ("an all-reduce on four nodes", all_reduce),
    *ISOLATED,
    ("rowen step, with two workers on one node", workers_on_one_node),
    ("MPI_Abort ends the step", lambda: fails("rank 9: called MPI_Abort with code 7", 7, PROGRAM, "abort")),
    ("a crashing rank ends the step", lambda: fails(UNFINALIZED, 137, PROGRAM, "crash")),
    ("an exit without MPI_Finalize ends the step", lambda: fails(UNFINALIZED, 1, PROGRAM, "exit")),
    ("a failure before MPI_Init ends the step", lambda: fails(
        "rank 9: failed before MPI_Init", 3, "sh", "-c", f"[ $SLURM_PROCID != 9 ] || exit 3; exec {PROGRAM}")),
    # Ranks 8 and 9 share the last node.
    ("a rank exits before its neighbor calls MPI_Init", lambda: skips_mpi(9, is_late=False)),
    ("a rank exits while its neighbor waits", lambda: skips_mpi(9, is_late=True)),
    ("a node's ranks exit before the others call MPI_Init", lambda: skips_mpi(8, is_late=False)),
    ("a node's ranks exit while the others wait", lambda: skips_mpi(8, is_late=True)),
    ("a step without MPI calls succeeds", without_mpi),
    ("an unusable setting is named", setting_is_unusable),
    ("--mpi=list", lists_types),
    ("a crash of the server ends the step", server_crashes),
    ("an unusable library is reported", library_is_unusable),
]))
