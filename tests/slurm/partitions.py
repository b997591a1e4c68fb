#!/usr/bin/env python3
"""Gives one slurm.conf to Slurm's controller and to `rowen import slurm`, and compares nodes, partitions and jobs.

    ROWEN=target/debug/rowen tests/slurm/partitions.py
"""

import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from getpass import getuser
from pathlib import Path

import clusters
from clusters import Cluster, Nodes, value

from dev.testbed import free_port

CLUSTER_DEFAULTS = "DefMemPerCPU=100\nDefCpuPerGPU=2\n"
PARTITIONS = {
    "plain": "",
    "gpumem": "DefMemPerGPU=5000 MaxTime=UNLIMITED DefaultTime=1:30",
    "both": "DefMemPerGPU=5000 DefMemPerCPU=300 DefCpuPerGPU=8 MaxTime=10 DefaultTime=20",
    "node": "DefMemPerNode=7000 DefMemPerCPU=300 DefaultTime=45",
    "zero": "DefMemPerNode=0 DefCpuPerGPU=0",
    "allow": "AllowAccounts=A,b DenyAccounts=a",
    "deny": "DenyAccounts=a",
}
JOBS = [
    "-n2",
    "-G2",
    "-G2 -n6 -t5",
    "-G2 -c3",
    "-G2 --cpus-per-gpu=3 --mem=1G",
    "-N2 --gres=gpu:1 --mem-per-cpu=50",
    "--exclusive",
    "-G1 -t 11",
    "-G1 -t 0",
    "-G1 -t 3-0",
    "-G1 -A a",
    "-G1 -A c",
]
HARDWARE = [
    "Boards=2 Sockets=2 CoresPerSocket=4",
    "CPUs=10 Sockets=2 CoresPerSocket=4 ThreadsPerCore=2",
    "CPUs=8 Sockets=2 CoresPerSocket=4 ThreadsPerCore=2 CoreSpecCount=1",
    "Sockets=2 CoresPerSocket=4 ThreadsPerCore=2 CoreSpecCount=1",
    "CPUs=10 CoresPerSocket=4",
    "CPUs=10 ThreadsPerCore=2",
]
NODES = 64
SHOWN = ("AllowAccounts", "DenyAccounts", "MaxTime", "DefaultTime")


def site() -> str:
    conf = "NodeName=DEFAULT State=CLOUD RealMemory=256000\n"
    conf += f"NodeName=n[1-{NODES}] NodeAddr={','.join(['127.0.0.1'] * NODES)} CoresPerSocket=32 Gres=gpu:h100:8\n"
    conf += "".join(f"NodeName=x{number} NodeAddr=127.0.0.1 {line}\n" for number, line in enumerate(HARDWARE))
    conf += f"PartitionName=DEFAULT Nodes=n[1-{NODES}] MaxTime=2-0\n"
    conf += "".join(f"PartitionName={name} {settings}\n" for name, settings in PARTITIONS.items())
    return conf + CLUSTER_DEFAULTS


@contextmanager
def controller(directory: Path) -> Iterator[Cluster]:
    ports = {"port": free_port(), "unused_port": free_port()}
    conf = clusters.SLURM_CONF.format(user=getuser(), dir=directory, **ports).replace("DefMemPerCPU=1\n", "")
    (directory / "slurm.conf").write_text(conf + site())
    (directory / "gres.conf").write_text(f"NodeName=n[1-{NODES}] Name=gpu Type=h100 File=/dev/gpu[0-7]\n")
    with clusters.slurmctld(directory) as cluster:
        yield cluster


def observe(cluster: Cluster, is_slurm: bool) -> dict[str, object]:
    """Describes the partitions, and the allocation and time limit of each job. A rejected job has `None`."""
    found: dict[str, object] = {}
    for name in PARTITIONS:
        record = cluster.output("scontrol", "show", "partition", name)
        found[f"partition {name}"] = [value(record, key) for key in SHOWN]
        found[f"sinfo {name}"] = cluster.output("sinfo", "-h", "-p", name, "-o", "%l %L")
    for number, line in enumerate(HARDWARE):
        found[line] = value(cluster.output("scontrol", "show", "node", f"x{number}"), "CPUEfctv")
    jobs = [f"-p {name} {job}" for name in PARTITIONS for job in JOBS]
    jobs.remove("-p allow -G1 -A a")  # Without slurmdbd, Slurm rejects every job in a partition with AllowAccounts.
    ids = {job: cluster.run("sbatch", "--parsable", *job.split(), "--wrap=true").stdout.strip() for job in jobs}
    records = clusters.started_records(cluster) if is_slurm else clusters.records(cluster)
    allocation = clusters.slurm_allocation if is_slurm else clusters.rowen_allocation
    for job, job_id in ids.items():
        found[job] = (allocation(records[job_id]), value(records[job_id], "TimeLimit")) if job_id else None
    return found


def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        with controller(Path(directory)) as slurm:
            theirs = observe(slurm, is_slurm=True)
        with clusters.rowen([Nodes("other", 1)], []) as rowen:
            rowen.output("rowen", "import", "slurm", f"{directory}/slurm.conf")
            ours = observe(rowen, is_slurm=False)
    different = [key for key in theirs if theirs[key] != ours[key]]
    for key in different:
        print(f"{key}\n  Slurm: {theirs[key]}\n  Rowen: {ours[key]}")
    print(f"{len(theirs) - len(different)} of {len(theirs)} results are the same")
    sys.exit(bool(different))


if __name__ == "__main__":
    main()
