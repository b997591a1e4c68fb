"""Starts Slurm with four slurmd daemons and its accounting database, and Rowen with four agents.

Both clusters have the same nodes. This module must run in the namespaces that `isolate` creates.

By default, Slurm is 22.05 from Debian 12. With ROWEN_TEST_SLURM=24.11, the packages of Debian 13 cover /usr in those namespaces.
"""

import fcntl
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

from clusters import Cluster

from dev import testbed
from dev.testbed import ROWEN, UNSHARE, Failure, run, spawn

IS_DEBIAN_13 = {"22.05": False, "24.11": True}[os.environ.get("ROWEN_TEST_SLURM", "22.05")]
TOOLS = Path(os.environ.get("ROWEN_CI_CACHE", "/tmp/rowen-ci-cache"), "tools/slurm-24.11" if IS_DEBIAN_13 else "tools/slurm")
SLURM = ["slurmd", "slurmdbd", "slurm-wlm-mysql-plugin"]
# These come from Debian 12 for both versions, because slurmdbd cannot read results through libmariadb3 11.8.9.
MARIADB = ["mariadb-server-core", "mariadb-client-core", "libmariadb3", "libaio1", "liburing2"]
# Rowen lists nodes by name only if their addresses are outside 127.0.0.0/8, so the loopback interface gets these too.
NODES = {f"n{number}": f"192.0.2.{number}" for number in range(1, 5)}
CPUS, GPUS, MEMORY_MIB = 64, 4, 256_000
# Job IDs start here in both clusters, and stay below 1000, so that compare.py can tell them from other numbers.
FIRST_JOB = 301
ENV = {"PATH": "/usr/bin:/bin", "HOME": "/root", "USER": "root", "LOGNAME": "root", "SHELL": "/bin/bash", "TZ": "UTC"}
# Rowen's default queue is named `default`, which Slurm reserves.
PARTITION = dict.fromkeys(("SBATCH_PARTITION", "SALLOC_PARTITION", "SLURM_PARTITION"), "gpu")

# The scheduling intervals are short, and cred_expire is also the delay before a requeued job can start.
SLURM_CONF = """
ClusterName=rowen
SlurmctldHost=login(127.0.0.1)
SlurmctldPort=15001
SlurmUser=root
AuthType=auth/none
CredType=cred/none
AuthInfo=cred_expire=15
StateSaveLocation={dir}
SlurmctldPidFile={dir}/slurmctld.pid
SlurmdPidFile={dir}/%n.pid
SlurmdSpoolDir={dir}/%n
SlurmdParameters=config_overrides
SelectType=select/cons_tres
SelectTypeParameters=CR_Core_Memory
SchedulerParameters=batch_sched_delay=0,sched_interval=1,sched_min_interval=0,bf_interval=3
PriorityType=priority/multifactor
DefMemPerCPU=1
GresTypes=gpu
ProctrackType=proctrack/pgid
TaskPlugin=task/none
MpiDefault=none
MailProg=/bin/true
MessageTimeout=60
EnforcePartLimits=ALL
FirstJobId={first_job}
PropagateResourceLimitsExcept=MEMLOCK
JobAcctGatherType=jobacct_gather/linux
AccountingStorageType=accounting_storage/slurmdbd
AccountingStorageHost=127.0.0.1
AccountingStoragePort=15002
AccountingStorageTRES=gres/gpu
AccountingStoreFlags=job_comment
PartitionName=gpu Nodes=n[1-4] Default=YES
PartitionName=other Nodes=n[1-4]
"""
SLURMDBD_CONF = """
AuthType=auth/none
DbdHost=localhost
DbdPort=15002
SlurmUser=root
PidFile={dir}/slurmdbd.pid
PluginDir=/usr/lib/{arch}/slurm-wlm:{tools}/usr/lib/{arch}/slurm-wlm
StorageType=accounting_storage/mysql
StorageHost=127.0.0.1
StoragePort=15003
StorageUser=root
"""


def install() -> None:
    """Unpacks Debian's packages, because installing them would start services."""
    TOOLS.mkdir(parents=True, exist_ok=True)
    with (TOOLS / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # Several tests can start at once.
        if (TOOLS / "usr/sbin/slurmstepd").exists():
            return
        if IS_DEBIAN_13:
            unpack = Path(testbed.__file__).with_name("unpack_debian_13.sh")
            subprocess.run([unpack, TOOLS, *SLURM, "slurmctld", "slurm-client"], check=True)
        subprocess.run(["apt-get", "download", "--quiet", *MARIADB, *([] if IS_DEBIAN_13 else SLURM)], cwd=TOOLS, check=True)
        for package in sorted(TOOLS.glob("*.deb")):
            subprocess.run(["dpkg-deb", "--extract", package, TOOLS], check=True)
            package.unlink()
        # Slurm's libraries check the name of the program. Under Debian's name, slurmd finds no GPUs.
        for daemon in ("slurmd", "slurmstepd"):
            (TOOLS / f"usr/sbin/{daemon}-wlm").rename(TOOLS / f"usr/sbin/{daemon}")


def isolate() -> None:
    """Runs this program again in private namespaces. When it exits, the kernel terminates every daemon and job."""
    if os.environ.get("ROWEN_ISOLATED") != "1":
        # The shell is process 1, and reaps the orphans.
        words = [*UNSHARE, "--uts", "--ipc", "bash", "-c", '"$@"; exit', "init", sys.executable, "-B", *sys.argv]
        os.execvpe("unshare", words, os.environ | {"ROWEN_ISOLATED": "1"})


def prepare() -> Path:
    """Sets up the network, and returns a private directory that disappears with the namespaces."""
    directory = TOOLS / "run"
    directory.mkdir(exist_ok=True)
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", directory], check=True)
    hosts = directory / "hosts"
    hosts.write_text("127.0.0.1 localhost login\n" + "".join(f"{addr} {name}\n" for name, addr in NODES.items()))
    commands = [["hostname", "login"], ["mount", "--bind", str(hosts), "/etc/hosts"], ["ip", "link", "set", "lo", "up"]]
    if IS_DEBIAN_13:
        plugins = f"/usr/lib/{os.uname().machine}-linux-gnu/slurm-wlm"
        commands.append(["mount", "-t", "overlay", "overlay", "-o", f"lowerdir={TOOLS}/usr:/usr", "/usr"])
        commands.append(["mount", "--bind", f"{TOOLS}{plugins}", plugins])
    for words in commands + [["ip", "address", "add", f"{addr}/32", "dev", "lo"] for addr in NODES.values()]:
        subprocess.run(words, check=True)
    return directory


def start(cluster: Cluster, name: str, *words: str | Path, **env: str) -> None:
    """Starts a daemon. If `name` is a node, the daemon has that host name."""
    host = ["unshare", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"', name] if name in NODES else []
    spawn(*host, *words, log=cluster.directory / f"{name}.log", env=cluster.env | env)


def wait(cluster: Cluster, subject: str, is_ready: Callable[[], bool]) -> None:
    try:
        testbed.wait(subject, is_ready, 120, 0.5)
    except Failure as failure:
        logs = [f"{log.name}:\n{log.read_text()[-1000:]}" for log in cluster.directory.glob("*.log")]
        sys.exit("\n".join([*logs, str(failure)]))


def wait_for_nodes(cluster: Cluster) -> None:
    idle = ["sinfo", "-h", "-p", "gpu", "-t", "idle", "-o", "%D"]
    wait(cluster, "a node", lambda: cluster.run(*idle).stdout.strip() == str(len(NODES)))


def accounting(cluster: Cluster) -> None:
    directory, arch = cluster.directory, f"{os.uname().machine}-linux-gnu"
    options = ["--no-defaults", f"--basedir={TOOLS}/usr", f"--datadir={directory}/db", "--innodb-log-file-size=8M"]
    options += ["--innodb-flush-log-at-trx-commit=0", "--debug-no-sync"]
    options.append(f"--tmpdir={directory}")  # Its files are named after a process ID, which another namespace can have too.
    env = {"LD_LIBRARY_PATH": f"{TOOLS}/usr/lib/{arch}"}
    run(TOOLS / "usr/bin/mariadb-install-db", *options, "--skip-test-db", env=ENV | env)
    options += ["--user=root", "--skip-grant-tables", "--bind-address=127.0.0.1", "--port=15003"]
    start(cluster, "mariadb", TOOLS / "usr/sbin/mariadbd", *options, f"--socket={directory}/db.sock", **env)
    wait(cluster, "MariaDB", (directory / "db.sock").exists)
    (directory / "slurmdbd.conf").write_text(SLURMDBD_CONF.format(dir=directory, tools=TOOLS, arch=arch))
    (directory / "slurmdbd.conf").chmod(0o600)
    start(cluster, "slurmdbd", TOOLS / "usr/sbin/slurmdbd", "-D", **env)
    wait(cluster, "slurmdbd", lambda: cluster.run("sacctmgr", "-i", "add", "cluster", "rowen").returncode == 0)
    for words in ("account default", "user root account=default defaultaccount=default", "qos high"):
        cluster.output("sacctmgr", "-i", "add", *words.split())
    cluster.output("sacctmgr", "-i", "modify", "user", "root", "set", "defaultaccount=default", "qos+=high")


def slurm(directory: Path, gpus: int = GPUS, settings: str = "") -> Cluster:
    """Starts Slurm with `gpus` on each node, and further `settings` in slurm.conf."""
    directory.mkdir()
    cluster = Cluster(Path("/usr/bin"), directory, ENV | {"SLURM_CONF": f"{directory}/slurm.conf"})
    conf = SLURM_CONF.format(dir=directory, first_job=FIRST_JOB) + settings
    for port, (name, addr) in enumerate(NODES.items(), 15011):
        conf += f"NodeName={name} NodeAddr={addr} Port={port} Sockets=1 CoresPerSocket={CPUS} ThreadsPerCore=1"
        conf += f" RealMemory={MEMORY_MIB} Gres=gpu:h100:{gpus} Features={features(name)}\n"
        (directory / name).mkdir()
    (directory / "slurm.conf").write_text(conf)
    for gpu in range(gpus):
        os.mknod(directory / f"gpu{gpu}", 0o20600, os.makedev(1, 3))
    gres = f"Name=gpu Type=h100 File={directory}/gpu[0-{gpus - 1}] Flags=nvidia_gpu_env\n"
    (directory / "gres.conf").write_text(gres)
    accounting(cluster)
    start(cluster, "slurmctld", "/usr/sbin/slurmctld", "-D", "-c")
    for name in NODES:
        start(cluster, name, TOOLS / "usr/sbin/slurmd", "-D", "-N", name, "-d", TOOLS / "usr/sbin/slurmstepd")
    wait_for_nodes(cluster)
    return cluster


def features(node: str) -> str:
    return "fast" if node in ("n3", "n4") else "slow"


def rowen(directory: Path, gpus: int = GPUS, has_login_node: bool = False) -> Cluster:
    """Starts Rowen. A login node needs TLS, and its socket is `login.sock` in the directory."""
    directory.mkdir()
    setup, commands = testbed.Cluster(directory, ["127.0.0.1:15021"], tls=has_login_node, env=ENV), directory / "bin"
    setup.run("slurm", "install", commands)
    (commands / "rowen").symlink_to(ROWEN)
    cluster = Cluster(commands, directory, setup.env | {"PATH": f"{commands}:{ENV['PATH']}"})
    node = {"rack": "rack", "leafs": "leaf", "cpus": CPUS, "memory_mib": MEMORY_MIB}
    node["gpu"] = {"model": "h100", "count": gpus, "memory_mib": 81_920}
    nodes = [node | {"names": name, "labels": {features(name): "true"}} for name in NODES]
    setup.write("fabric.json", {"site": "site", "leafs": [{"names": "leaf"}], "nodes": nodes})
    settings = f'join_tokens = true\nsecret_key = "{directory}/secret.key"\n' if has_login_node else ""
    setup.start("serve", *setup.prepare_replica("serve", setup.addresses[0], settings + "[timing]\nnode_lease_ms = 60000\n"))
    wait(cluster, "rowen serve", lambda: cluster.run("rowen", "fabric", "set", "fabric.json").returncode == 0)
    if has_login_node:
        token = setup.run("join-token", "create", "--role", "login").strip()
        setup.start("login", "login-node", "--dir", "login", "--socket", "login.sock", ROWEN_JOIN_TOKEN=token)
    for queue in ("gpu", "other"):
        cluster.output("rowen", "queue", "set", queue)
    # Rowen has no setting like FirstJobId.
    for _ in range(1, FIRST_JOB):
        cluster.output("sbatch", "--hold", "--wrap=true")
    cluster.output("scancel", "--me")
    for name, own in NODES.items():
        start(cluster, name, ROWEN, *setup.prepare_agent(name, gpus, own), "--simulate-model", "h100")
    wait_for_nodes(cluster)
    return cluster
