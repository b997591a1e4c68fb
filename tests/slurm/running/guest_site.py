"""Starts Slurm without accounting, with a partition for guests, and runs Rowen there as the user nobody."""

import json
import os
import shutil
import subprocess
from pathlib import Path

from clusters import Cluster

from dev import testbed

from . import machines

GRACE_S, KILL_WAIT_S, GPUS = 10, 5, 8
AS_NOBODY = ("setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups")
PREEMPTION = f"""
PreemptType=preempt/partition_prio
PreemptMode=CANCEL
PartitionName=gpu Nodes=n[1-4] PriorityTier=10 PreemptMode=OFF Default=YES
PartitionName=guest Nodes=n[1-4] PriorityTier=1 PreemptMode=CANCEL GraceTime={GRACE_S}
"""


class Site:
    """Must be created in the namespaces of `machines.isolate`. Every node has eight GPUs of the NVML stand-in."""

    def __init__(self, nvml: Path):
        self.root = root = machines.prepare()
        self.slurm = Cluster(Path("/usr/bin"), root, machines.ENV | {"SLURM_CONF": f"{root}/slurm.conf"})
        (root / "bin").mkdir()
        shutil.copy(testbed.ROWEN, root / "bin/rowen")
        shutil.copy(nvml, root / "bin/libnvidia-ml.so.1")
        # Rowen's own sbatch comes first in PATH.
        testbed.run(root / "bin/rowen", "slurm", "install", root / "bin")
        testbed.run("mount", "-t", "tmpfs", "tmpfs", "/var/tmp")
        gpus = [{"uuid": f"GPU-{n}", "pci": f"00000000:0{n + 1}:00.0", "memory_mib": [1024, 0]} for n in range(GPUS)]
        (root / "nvml.json").write_text(json.dumps({"gpus": gpus}))
        for gpu in range(GPUS):
            os.mknod(root / f"gpu{gpu}", 0o20666, os.makedev(1, 3))
        (root / "gres.conf").write_text(f"Name=gpu File={root}/gpu[0-{GPUS - 1}] Flags=nvidia_gpu_env\n")
        self.controller = self.feeder = None
        self.configure(PREEMPTION)
        for name in machines.NODES:
            (root / name).mkdir()
            daemons = machines.TOOLS / "usr/sbin"
            machines.start(self.slurm, name, daemons / "slurmd", "-D", "-N", name, "-d", daemons / "slurmstepd")
        machines.wait_for_nodes(self.slurm)

    def configure(self, settings):
        """Restarts slurmctld with these partitions."""
        lines = machines.SLURM_CONF.format(dir=self.root, first_job=1).splitlines()
        lines = [line for line in lines if not line.startswith(("Accounting", "Priority", "Partition", "JobAcct"))]
        for port, (name, addr) in enumerate(machines.NODES.items(), 15011):
            lines.append(f"NodeName={name} NodeAddr={addr} Port={port} Sockets=1 CoresPerSocket=64 "
                         f"RealMemory=256000 Gres=gpu:{GPUS}")
        (self.root / "slurm.conf").write_text("\n".join([*lines, f"KillWait={KILL_WAIT_S}", settings]))
        if self.controller:
            self.controller.terminate()
            self.controller.wait()
        self.controller = testbed.spawn("/usr/sbin/slurmctld", "-D", log=self.root / "slurmctld.log", env=self.slurm.env)
        testbed.wait("slurmctld", lambda: self.slurm.run("sinfo").returncode == 0, 60, 0.5)

    def log_in(self, name):
        """Gives the user an empty home directory."""
        self.home = self.root / f"home of {name}"
        self.home.mkdir()
        shutil.chown(self.home, "nobody")
        self.env = self.slurm.env | {"HOME": str(self.home), "USER": "nobody", "LOGNAME": "nobody"}
        self.env |= {"PATH": f"{self.root}/bin:/usr/bin:/bin", "LD_LIBRARY_PATH": f"{self.root}/bin"}
        self.env["NVML_ANSWERS"] = f"{self.root}/nvml.json"

    def shell(self, script, **options):
        return testbed.output(*AS_NOBODY, "bash", "-ec", script, env=self.env, cwd=self.home, **options)

    def rowen(self, line):
        return json.loads(self.shell(f". rowen-guest/env; rowen -o json {line}"))

    def start(self, *flags):
        log = self.home / "feeder.log"
        log.unlink(missing_ok=True)
        self.feeder = testbed.spawn(*AS_NOBODY, "rowen", "guest", *flags, log=log, env=self.env, cwd=self.home)
        self.until("the feeder has started", lambda: "submitting" in log.read_text())

    def stop(self):
        self.feeder.terminate()
        assert self.feeder.wait(60) == 0

    def until(self, what, condition, timeout_s=120):
        def look():
            assert self.feeder.poll() is None, "`rowen guest` has exited"
            return condition()

        return testbed.wait(what, look, timeout_s, 0.2)

    def guest_jobs(self, states="PENDING,RUNNING"):
        rows = self.slurm.output("squeue", "-h", "-t", states, "-o", "%i %j").splitlines()
        return [row.split()[0] for row in rows if "rowen-guest-" in row]

    def print_logs(self):
        logs = sorted([self.root / "slurmctld.log", *self.home.rglob("*.log")], key=os.path.getmtime)
        subprocess.run(["tail", "-n", "12", *logs[-9:]], check=False)
