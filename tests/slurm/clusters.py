"""Starts a Slurm controller without nodes, and a Rowen cluster, and runs the same commands against either."""

import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from dev import testbed
from dev.testbed import ROWEN, check_running, clean_env, free_port, run, spawn, wait

ENV = clean_env("SLURM_", "SBATCH_", "SQUEUE_", "SINFO_")

# Cloud nodes receive real allocations, and then wait forever for a slurmd. No script is ever run.
SLURM_CONF = """
ClusterName=rowen
SlurmctldHost=localhost(127.0.0.1)
SlurmctldPort={port}
SlurmdPort={unused_port}
SlurmUser={user}
AuthType=auth/none
CredType=cred/none
StateSaveLocation={dir}
SlurmctldPidFile={dir}/pid
SlurmctldLogFile={dir}/log
SelectType=select/cons_tres
SelectTypeParameters=CR_Core_Memory
SchedulerParameters=batch_sched_delay=0,default_queue_depth=100000
DefMemPerCPU=1
GresTypes=gpu
ProctrackType=proctrack/pgid
MpiDefault=none
MailProg=/bin/true
EnforcePartLimits=ALL
MaxJobCount=4000000
MaxArraySize=1000001
SlurmdTimeout=0
ResumeProgram=/bin/true
SuspendProgram=/bin/true
ResumeRate=0
SuspendTime=60000
ResumeTimeout=60000
PrivateData=cloud
"""


@dataclass(frozen=True)
class Nodes:
    """Identical nodes named PREFIX1 to PREFIXn. In Slurm, they form a partition named PREFIX."""

    prefix: str
    count: int
    model: str = "h100"
    gpus: int = 8
    cpus: int = 32
    memory_mib: int = 256_000
    features: tuple[str, ...] = ()

    @property
    def names(self) -> str:
        return f"{self.prefix}[1-{self.count}]"


@dataclass(frozen=True)
class Cluster:
    commands: Path
    directory: Path
    env: dict[str, str] = field(repr=False)

    def run(self, command: str, *words: str, good: tuple[int] | None = None) -> subprocess.CompletedProcess[str]:
        return run(self.commands / command, *words, env=self.env, cwd=self.directory, timeout_s=120, good=good)

    def output(self, command: str, *words: str) -> str:
        return self.run(command, *words, good=(0,)).stdout

    def is_up(self) -> bool:
        return self.run("scontrol", "ping").returncode == 0


@dataclass(frozen=True)
class Allocation:
    nodes: int
    tasks: int
    cpus: int
    gpus: int
    memory_mib: int


@contextmanager
def slurmctld(directory: Path) -> Iterator[Cluster]:
    """Runs Slurm's controller with the slurm.conf in a directory."""
    cluster = Cluster(Path("/usr/bin"), directory, ENV | {"SLURM_CONF": f"{directory}/slurm.conf"})
    log = directory / "slurmctld.log"
    with spawn("/usr/sbin/slurmctld", "-D", "-c", log=log, env=cluster.env) as server:
        try:
            wait("slurmctld", lambda: cluster.is_up() or server.poll() is not None, 120, 0.1)
            check_running(server, log)
            yield cluster
        finally:
            server.kill()


@contextmanager
def slurm(groups: list[Nodes]) -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory() as directory:
        user = subprocess.check_output(["id", "-un"], text=True).strip()
        conf = SLURM_CONF.format(port=free_port(), unused_port=free_port(), user=user, dir=directory)
        gres = ""
        for nodes in groups:
            features = f" Features={','.join(nodes.features)}" if nodes.features else ""
            conf += f"NodeName={nodes.names} NodeAddr={','.join(['127.0.0.1'] * nodes.count)} State=CLOUD{features}"
            conf += f" Sockets=1 CoresPerSocket={nodes.cpus} ThreadsPerCore=1 RealMemory={nodes.memory_mib}"
            conf += f" Gres=gpu:{nodes.model}:{nodes.gpus}\nPartitionName={nodes.prefix} Nodes={nodes.names}\n"
            gres += f"NodeName={nodes.names} Name=gpu Type={nodes.model} File=/dev/gpu[0-{nodes.gpus - 1}]\n"
        Path(directory, "slurm.conf").write_text(conf)
        Path(directory, "gres.conf").write_text(gres)
        with slurmctld(Path(directory)) as cluster:
            yield cluster


@contextmanager
def rowen(groups: list[Nodes], queues: list[str], has_agents: bool = False) -> Iterator[Cluster]:
    """Without agents, no job starts."""
    with tempfile.TemporaryDirectory() as directory, testbed.Cluster(Path(directory), env=ENV) as servers:
        commands = Path(directory, "bin")
        servers.run("slurm", "install", commands)
        (commands / "rowen").symlink_to(ROWEN)
        records = [
            {
                "names": nodes.names,
                "rack": "rack",
                "leafs": "leaf",
                "gpu": {"model": nodes.model, "count": nodes.gpus, "memory_mib": 81_920},
                "cpus": nodes.cpus,
                "memory_mib": nodes.memory_mib,
                "labels": {feature.lower(): "true" for feature in nodes.features},
            }
            for nodes in groups
        ]
        fabric = servers.write("fabric.json", {"site": "site", "leafs": [{"names": "leaf"}], "nodes": records})
        cluster = Cluster(commands, Path(directory), servers.env)
        if has_agents:
            servers.start_dev("--fabric", fabric, "--node-lease-ms", 60000)
            idle = lambda: cluster.output("sinfo", "-h", "-t", "idle", "-o", "%D").strip()
            servers.until("all nodes are idle", lambda: idle() == str(groups[0].count))
        else:
            servers.start("replica", *servers.prepare_replica("replica", servers.addresses[0]))
            servers.until("the replica answers", cluster.is_up)
            cluster.output("rowen", "fabric", "set", fabric)
        for queue in queues:
            cluster.output("rowen", "queue", "set", queue)
        yield cluster


def records(cluster: Cluster) -> dict[str, str]:
    """The output of `scontrol show job` by job ID. An array is represented by a started task, if it has one."""
    found: dict[str, str] = {}
    # Slurm's backfill scheduler replaces a missing time limit with one year.
    listing = cluster.output("scontrol", "-d", "show", "job").replace("=365-00:00:00", "=UNLIMITED")
    for record in listing.split("\n\n"):
        if job := value(record, "ArrayJobId") or value(record, "JobId"):
            if job not in found or "JobState=PENDING" in found[job]:
                found[job] = record
    return found


def started_records(controller: Cluster) -> dict[str, str]:
    """Waits until the controller starts no more jobs."""
    pending = -1
    while pending != (pending := controller.output("squeue", "-h", "-t", "PD").count("\n")) and pending > 0:
        time.sleep(3)
    return {job: record for job, record in records(controller).items() if "  Nodes=" in record}


def value(record: str, key: str) -> str:
    found = re.search(rf"(?:^|\s){re.escape(key)}=(\S*)", record)
    return found[1] if found else ""


def slurm_allocation(record: str) -> Allocation:
    """Adds up the lines such as `Nodes=n[1-2] CPU_IDs=0-7 Mem=8192 GRES=gpu:h100:4(IDX:0-3)`."""
    gpus = memory_mib = 0
    for line in re.findall(r"^ +Nodes=.*", record, re.MULTILINE):
        ranges = re.search(r"\[(.*)\]", value(line, "Nodes"))
        bounds = [part.split("-") for part in ranges[1].split(",")] if ranges else [["0"]]
        nodes = sum(int(part[-1]) - int(part[0]) + 1 for part in bounds)
        gpus += nodes * sum(map(int, re.findall(r":(\d+)\(IDX", line)))
        memory_mib += nodes * int(value(line, "Mem"))
    nodes, tasks, cpus = (int(value(record, key)) for key in ("NumNodes", "NumTasks", "NumCPUs"))
    # DefMemPerCPU=1 stands for a job that requests no memory.
    return Allocation(nodes, tasks, cpus, gpus, 0 if memory_mib == cpus else memory_mib)


def rowen_allocation(record: str) -> Allocation:
    tres = dict(entry.split("=") for entry in value(record, "ReqTRES").split(","))
    memory = tres.get("mem", "0M")
    memory_mib = round(float(memory[:-1]) * 1024 ** "MGTP".index(memory[-1]))
    tasks = int(value(record, "NumTasks"))
    return Allocation(int(tres["node"]), tasks, int(tres["cpu"]), int(tres.get("gres/gpu", 0)), memory_mib)
