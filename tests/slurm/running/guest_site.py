"""Starts Slurm with a partition for guests, and runs Rowen there as the user nobody."""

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
KillWait={KILL_WAIT_S}
PreemptType=preempt/partition_prio
PreemptMode=CANCEL
PartitionName=gpu Nodes=n[1-4] PriorityTier=10 PreemptMode=OFF Default=YES
PartitionName=guest Nodes=n[1-4] PriorityTier=1 PreemptMode=CANCEL GraceTime={GRACE_S} TRESBillingWeights=CPU=0
"""


class Site:
    """Must be created in the namespaces of `machines.isolate`. Each node has its own /var/tmp.

    `gpus` has the type and the number of each node's GPUs, which the NVML stand-in reports too. With `accounting`, the
    users nobody and daemon belong to the account lab, and the user bin to the account other.
    """

    def __init__(self, gpus=(("h100", GPUS),) * 4, accounting=False):
        self.root = root = machines.prepare()
        self.gpus, self.accounting = dict(zip(machines.NODES, gpus, strict=True)), accounting
        self.slurm = Cluster(Path("/usr/bin"), root, machines.ENV | {"SLURM_CONF": f"{root}/slurm.conf"})
        (root / "bin").mkdir()
        shutil.copy(testbed.ROWEN, root / "bin/rowen")
        shutil.copy(os.environ.get("NVML", "target/debug/examples/libnvml.so"), root / "bin/libnvidia-ml.so.1")
        # Rowen's own sbatch comes first in PATH.
        testbed.run(root / "bin/rowen", "slurm", "install", root / "bin")
        testbed.run("mount", "-t", "tmpfs", "tmpfs", "/var/tmp")
        testbed.run("mount", "--make-shared", root)  # The nodes see later mounts.
        for gpu in range(GPUS):
            os.mknod(root / f"gpu{gpu}", 0o20666, os.makedev(1, 3))
        (root / "gres.conf").write_text("".join(
            f"NodeName={name} Name=gpu Type={kind} File={root}/gpu[0-{count - 1}] Flags=nvidia_gpu_env\n"
            for name, (kind, count) in self.gpus.items()))
        if machines.IS_DEBIAN_13:
            (root / "cgroup.conf").write_text("CgroupPlugin=disabled\n")
        (root / "nvml.json").touch()
        self.controller = self.feeder = None
        if accounting:
            self.write_settings(PREEMPTION)
            machines.accounting(self.slurm)
            for words in ("account lab,other", "user nobody,daemon account=lab", "user bin account=other"):
                self.slurm.output("sacctmgr", "-i", "add", *words.split())
        self.configure(PREEMPTION)
        for name in machines.NODES:
            self.start_node(name)
        machines.wait_for_nodes(self.slurm)

    def start_node(self, name):
        (kind, count), own, daemons = self.gpus[name], self.root / name, machines.TOOLS / "usr/sbin"
        (own / "tmp").mkdir(parents=True)
        (own / "tmp").chmod(0o1777)
        gpus = [{"uuid": f"GPU-{n}", "pci": f"00000000:0{n + 1}:00.0", "memory_mib": [1024, 0], "name": f"NVIDIA {kind.upper()}"}
                for n in range(count)]
        (own / "nvml.json").write_text(json.dumps({"gpus": gpus}))
        mounts = 'mount --bind "$0/tmp" /var/tmp && mount --bind "$0/nvml.json" "$0/../nvml.json" && exec "$@"'
        machines.start(self.slurm, name, "unshare", "--mount", "--propagation=slave", "sh", "-c", mounts, own,
                       daemons / "slurmd", "-D", "-N", name, "-d", daemons / "slurmstepd")

    def write_settings(self, settings):
        omitted = ("Partition", "JobAcct") if self.accounting else ("Partition", "JobAcct", "Accounting", "Priority")
        lines = [line for line in machines.SLURM_CONF.format(dir=self.root, first_job=1).splitlines() if not line.startswith(omitted)]
        if self.accounting:
            lines += ["AccountingStorageEnforce=limits,qos", "PriorityWeightFairshare=10000"]
        for port, (name, addr) in enumerate(machines.NODES.items(), 15011):
            kind, count = self.gpus[name]
            lines.append(f"NodeName={name} NodeAddr={addr} Port={port} Sockets=1 CoresPerSocket=64 "
                         f"RealMemory=256000 Gres=gpu:{kind}:{count}")
        (self.root / "slurm.conf").write_text("\n".join([*lines, settings]))

    def configure(self, settings):
        """Restarts slurmctld with these partitions."""
        self.write_settings(settings)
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

    def deploy(self, count, **changes):
        spec = {"name": "sim", "serve": {"model": "sim", "engine": "vllm"}, "resources": {"gpus": 8},
                "instances": {"min": count, "max": count}, "value_per_gpu_hour": 1, "warm_up": "1s", "notice": "20s",
                "withdraw": "18s", "readiness": {"http": "/health", "period": "250ms"},
                "command": "exec rowen sim engine --host 0.0.0.0 --token-interval-ms 50"} | changes
        (self.home / "sim.json").write_text(json.dumps(spec))
        self.rowen("filler deploy sim.json")
        self.rowen(f"model price {spec['serve']['model']} --input 1 --output 3")

    def serving(self):
        return [node for node in self.rowen("guest status")["nodes"] if node["ready"]]

    def guest_jobs(self, states="PENDING,RUNNING"):
        rows = self.slurm.output("squeue", "-h", "-t", states, "-o", "%i %j").splitlines()
        return [row.split()[0] for row in rows if "rowen-guest-" in row]

    def print_logs(self):
        logs = sorted([self.root / "slurmctld.log", *self.home.rglob("*.log"), *self.root.glob("n?/tmp/*/logs/*")], key=os.path.getmtime)
        subprocess.run(["tail", "-n", "12", *logs[-9:]], check=False)
