"""Gives the same trainer a crash or a dead node under Debian's Slurm, with a real slurmd on each of three machines."""

import os
import shlex
import signal
import subprocess
import sys
import time
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from dev import testbed
from dev.benches.restart.journal import RUN, WORKERS, Journal
from dev.benches.restart.plans import Fault
from dev.benches.restart.recovery import Outcome
from dev.testbed import Failure, check, clean_env, output, run, spawn, wait
from dev.testbed.machines import Machines

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/slurm"))
from running import machines as debian  # noqa: E402

__all__ = ["CASES", "LIMIT_S", "install", "measure"]

LIMIT_S = 780
# Debian 12's Slurm 22.05 has no expedited requeue, so that case uses 26.05 from Debian forky.
FORKY = debian.TOOLS.with_name("slurm-forky")
# The plugins are those of Debian's sample configuration, except that nothing is authenticated. No timer is set.
CONF = """
ClusterName=bench
SlurmctldHost=head
SlurmUser=root
AuthType=auth/none
CredType=cred/none
StateSaveLocation={dir}
SlurmctldPidFile={dir}/slurmctld.pid
SlurmctldLogFile={dir}/controller.log
SlurmdPidFile={dir}/%n.pid
SlurmdSpoolDir={dir}/%n
ProctrackType=proctrack/linuxproc
TaskPlugin=task/none
SelectType=select/cons_tres
ReturnToService=2
MailProg=/bin/true
NodeName=n[1-3] CPUs=1
PartitionName=all Nodes=ALL Default=YES
"""
# These timers match Rowen's defaults, and the delay before a requeued job can start falls from 120 to 5 seconds.
TUNED = """
SlurmdTimeout=55
KillWait=10
AuthInfo=cred_expire=5
SchedulerParameters=sched_interval=1
"""
EXPEDITED = TUNED + "SlurmctldParameters=enable_expedited_requeue\n"


@dataclass(frozen=True)
class Case:
    name: str
    fault: Fault
    # The batch script, in which `{}` is the trainer.
    script: str
    settings: str = ""
    is_expedited: bool = False


CASES = [
    Case("crash", Fault.CRASH, "srun {}"),
    Case("crash with requeue", Fault.CRASH, "srun --kill-on-bad-exit {} || scontrol requeue $SLURM_JOB_ID"),
    Case("crash with loop", Fault.CRASH, "until srun --kill-on-bad-exit {}; do :; done"),
    Case("power", Fault.POWER, "srun {}"),
    Case("power with tuned timers", Fault.POWER, "srun {}", TUNED),
    Case("crash with loop and tuned timers", Fault.CRASH, "until srun --kill-on-bad-exit {}; do :; done", TUNED),
    Case("power with expedited requeue", Fault.POWER, "srun {}", EXPEDITED, is_expedited=True),
]


def install() -> None:
    debian.install()
    if (FORKY / "usr/sbin/slurmstepd").exists():
        return
    FORKY.mkdir(exist_ok=True)
    unpack = Path(testbed.__file__).with_name("unpack_debian_13.sh")
    subprocess.run([unpack, "--suite", "forky", FORKY, "slurmd", "slurmctld", "slurm-client"], stdout=sys.stderr, check=True)
    for daemon in ("slurmctld", "slurmd", "slurmstepd"):
        (FORKY / f"usr/sbin/{daemon}-wlm").rename(FORKY / f"usr/sbin/{daemon}")


def use_forky(directory: Path) -> None:
    """Covers /usr in this run's namespaces, because forky's Slurm needs a newer C library."""
    plugins = f"/usr/lib/{os.uname().machine}-linux-gnu/slurm-wlm"
    run("mount", "-t", "overlay", "overlay", "-o", f"lowerdir={FORKY}/usr:/usr", "/usr")
    run("mount", "--bind", f"{FORKY}{plugins}", plugins)
    # Otherwise, slurmd asks systemd for a cgroup.
    (directory / "cgroup.conf").write_text("CgroupPlugin=disabled\n")
    # The suite is still in development, so its version can change.
    print(f"slurm: Debian forky has {output('/usr/sbin/slurmctld', '-V')}", file=sys.stderr)


def measure(case: Case, directory: Path) -> Outcome:
    machines, journal = Machines(["n1", "n2", "n3"]), Journal(directory)
    tools, options = (FORKY, ["--requeue=expedite"]) if case.is_expedited else (debian.TOOLS, [])
    env = clean_env("SLURM_", "SBATCH_", "SRUN_") | {"SLURM_CONF": str(directory / "slurm.conf")}
    (directory / "slurm.conf").write_text(CONF.format(dir=directory) + case.settings)
    if case.is_expedited:
        use_forky(directory)
    spawn("/usr/sbin/slurmctld", "-D", "-c", log=directory / "slurmctld.log", env=env)
    for node in machines.names:
        (directory / node).mkdir()
        daemon = [tools / "usr/sbin/slurmd", "-D", "-N", node, "-d", tools / "usr/sbin/slurmstepd"]
        spawn(*machines.on(node), *daemon, log=directory / f"{node}.log", env=env)
    wait("idle nodes", lambda: output("sinfo", "-h", "-t", "idle", "-o", "%D", env=env, good=None) == "3", 120, 2)

    script = "export MASTER_ADDR=$SLURMD_NODENAME MASTER_PORT=29500\n"
    script += case.script.format(shlex.join(journal.command(RUN, "sockets")))
    output("sbatch", f"--nodes={WORKERS}", *options, "--wrap", script, env=env, cwd=directory)
    wait("the first checkpoint", journal.saved, 120, 1)
    # The batch script runs beside rank 0, and survives.
    worker = journal.started()[1]
    failed_s = time.monotonic()
    if case.fault == Fault.POWER:
        machines.cut_power(worker.node)
    else:
        os.kill(worker.pid, signal.SIGSEGV)

    with suppress(Failure):
        wait("the next attempt", lambda: journal.started(failed_s), LIMIT_S, 2)
    if not (new := journal.started(failed_s)):
        print(f"slurm: {case.name}: the job is {output('squeue', '-h', '-t', 'all', '-o', '%T', env=env)}", file=sys.stderr)
        return Outcome(case.name, None)
    started_s = max(event.time_s for event in new)
    wait("a checkpoint of the next attempt", lambda: journal.saved(started_s), 60, 1)
    check(case.fault != Fault.POWER or worker.node not in {event.node for event in new}, "the dead node has a worker")
    return Outcome(case.name, started_s - failed_s)
