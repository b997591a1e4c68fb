"""Starts Debian's Slurm with MUNGE and one node. It has no accounting database, which only makes it faster."""

import os
from pathlib import Path

from dev.benches.everyday.installation import Shell
from dev.testbed import Cluster, run

# Each scheduling event is handled at once, instead of up to three seconds later.
TUNED = "SchedulerParameters=batch_sched_delay=0,sched_min_interval=0"
CONF = """ClusterName={name}
SlurmctldHost=localhost(127.0.0.1)
SlurmctldPort={port}
SlurmdPort={node_port}
AuthInfo=socket=/run/munge.sock
StateSaveLocation={dir}
SlurmdSpoolDir={dir}/spool
SlurmctldPidFile={dir}/slurmctld.pid
SlurmdPidFile={dir}/slurmd.pid
ProctrackType=proctrack/linuxproc
SelectType=select/cons_tres
SlurmdParameters=config_overrides
CommunicationParameters=NoInAddrAny,NoCtldInAddrAny
MaxJobCount=50000
NodeName=localhost NodeAddr=127.0.0.1 CPUs=8
PartitionName=main Nodes=ALL Default=YES
{settings}
"""


def start_munge(owner: Cluster) -> None:
    key = owner.directory / "munge.key"
    key.write_bytes(os.urandom(128))
    key.chmod(0o600)
    files = [f"--key-file={key}", "--socket=/run/munge.sock", "--pid-file=/run/munge.pid", "--seed-file=/run/munge.seed"]
    owner.spawn("munged", "/usr/sbin/munged", "--foreground", "--force", *files)
    owner.until("MUNGE listens", Path("/run/munge.sock").exists)


def start(owner: Cluster, name: str, port: int, settings: str = "") -> Shell:
    """Starts the daemons as processes of `owner`."""
    directory = owner.directory / name
    (directory / "spool").mkdir(parents=True)
    text = CONF.format(name=name, dir=directory, port=port, node_port=port + 1, settings=settings)
    env = {"PATH": "/usr/bin:/bin", "SLURM_CONF": owner.write(f"{name}.conf", text)}
    for daemon in ("slurmctld", "slurmd"):
        owner.spawn(f"{name}-{daemon}", f"/usr/sbin/{daemon}", "-D", **env)
    owner.until("Slurm's node is idle", lambda: "idle\n" == run("sinfo", "-ho%t", env=env, good=None).stdout)
    return Shell(owner.directory / "home", env)
