"""Simulates the machines of a cluster with namespaces, and injects faults into them.

Each machine has its own processes, host name, /etc/rowen, /var/lib and /run, so commands use production paths. All
machines share a network that has only the loopback interface. The firewall identifies a machine by its group ID.
"""

import contextlib
import glob
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from dev import testbed
from dev.testbed import check, output

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
REPLICAS = ["c1", "c2", "c3"]
NODES = ["n1", "n2", "n3", "n4"]
# c4 is a spare machine for a replica.
HOSTS = [*REPLICAS, "c4", *NODES, "gw1", "login1"]
STORAGE = Path("/run/machines")
# Several clusters share the machine, and most conditions start a process.
wait = partial(testbed.wait, pause_s=1)


def shell(script: str, text: str = "") -> str:
    """Runs a script on the operator's machine with `text` as its input, and returns its output."""
    return output("bash", "-euo", "pipefail", "-c", script, stdin=text, timeout_s=150)


def address(host: str) -> str:
    return f"127.0.0.{11 + HOSTS.index(host)}"


def group(host: str) -> int:
    return 61000 + HOSTS.index(host)


def prepare(binary: Path, logs: Path) -> None:
    """Sets up the namespaces of this process as the operator's machine."""
    check(os.getpid() == 1, "the machines need new namespaces, because they mount over system directories")
    hosts = "".join(f"{address(host)} {host} {host}.example.com\n" for host in HOSTS)
    shell(
        f"""
        ip link set lo up
        mount -t tmpfs none /run
        mkdir /run/machines /run/etc /run/overlay
        mkdir -m 1777 /run/shared /run/shared/operator
        mount -t overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/overlay none /etc
        mkdir -p /etc/rowen
        cat - <(echo 127.0.0.1 localhost) >/etc/hosts
        sed -i /^rowen/d /etc/passwd
        for user in rowen:60901 rowen-gateway:60902 tasks:60903; do
            echo "${{user%:*}}:x:${{user#*:}}:${{user#*:}}::/:/bin/sh" >>/etc/passwd
        done
        mount -t tmpfs -o mode=755 none /usr/local/sbin
        cp {HERE}/bin/* {ROOT}/deploy/systemd/*.service /usr/local/sbin
        touch /usr/local/sbin/rowen
        mount --bind {binary} /usr/local/sbin/rowen
        """,
        hosts,
    )
    path = f"/usr/local/sbin:{os.environ['PATH']}:/usr/sbin"
    os.environ.clear()
    os.environ.update(PATH=path, HOME="/run/shared/operator", LOGS=str(logs))
    os.chdir("/run/shared/operator")


class Machine:
    """`files` contains the directories that survive a power cycle: `etc` for /etc/rowen, and `lib` for /var/lib."""

    def __init__(self, name: str, can_stall: bool = False) -> None:
        self.name, self.files = name, STORAGE / name
        self.unit = {"c": "rowen", "n": "rowen-agent", "g": "rowen-gateway", "l": "rowen-login"}[name[0]]
        disk = f"mount -t tmpfs -o size=512M none {self.files}/lib"
        if can_stall:
            image = self.files / "disk"
            disk = f"truncate -s 512M {image} && mkfs.ext4 -q {image} && mount -o loop {image} {self.files}/lib"
        shell(f"mkdir -p {self.files}/etc {self.files}/lib && {disk}")
        self.power_on()

    def power_on(self) -> None:
        boot = f"""
            hostname {self.name}
            mount --bind {self.files}/etc /etc/rowen
            mount --bind {self.files}/lib /var/lib
            mount -t tmpfs none /dev/shm
            mkdir /dev/shm/run /dev/shm/run/shared
            mount --bind /run/shared /dev/shm/run/shared
            mount --rbind /dev/shm/run /run
            cat /proc/sys/kernel/random/uuid >/run/boot_id
            mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
            echo booted
            while :; do sleep 1d; done
        """
        flags = ["--mount", "--uts", "--pid", "--mount-proc", "--kill-child"]
        command = ["unshare", *flags, "bash", "-ec", boot]
        self.power = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
        message = self.power.stdout and self.power.stdout.readline()
        check(message == "booted\n", f"{self.name} did not boot: {message}")
        self.init = int(shell(f"pgrep --parent {self.power.pid}"))
        (STORAGE / f"{self.name}.pid").write_text(f"{self.init} {group(self.name)}\n")

    def power_off(self) -> None:
        (STORAGE / f"{self.name}.pid").unlink()
        os.kill(self.init, 9)
        self.power.wait()

    def run(self, script: str, text: str = "") -> str:
        return shell(f"ssh {self.name} '{script}'", text)

    def service(self, action: str) -> None:
        self.run(f"systemctl reset-failed {self.unit} && systemctl {action} {self.unit}")

    def is_serving(self) -> bool:
        return bool(self.run(f"ls -d /proc/$(cat /run/{self.unit}.pid) || true"))

    def append(self, name: str, text: str) -> None:
        """Appends lines to a file in /etc/rowen."""
        with open(self.files / "etc" / name, "a") as file:
            print(text, file=file)

    def use_fake_clock(self) -> None:
        """Makes services that start afterward follow `set_system_clocks`."""
        for name, value in fake_clock().items():
            self.append("clock.env", f"{name}={value}")

    def fill_disk(self, path: str, free_mib: int) -> None:
        """Writes a file in /var/lib that leaves only `free_mib` free."""
        disk = os.statvfs(self.files / "lib")
        self.run(f"fallocate -l {disk.f_bavail * disk.f_frsize - (free_mib << 20)} {path}")

    @contextlib.contextmanager
    def stalled_disk(self) -> Iterator[None]:
        disk = self.files / "lib"
        check(os.path.ismount(disk), f"{disk} is not this machine's own file system")
        try:
            shell(f"fsfreeze --freeze {disk}")
            yield
        finally:
            # Processes that wait for a frozen file system cannot be killed.
            subprocess.run(["fsfreeze", "--unfreeze", disk], capture_output=True)


def fake_clock() -> dict[str, str]:
    libraries = glob.glob("/usr/lib/*/faketime/libfaketimeMT.so.1")
    check(libraries, "libfaketime is not installed; run .ci/install --peers")
    return {
        "LD_PRELOAD": libraries[0],
        "FAKETIME_TIMESTAMP_FILE": "/run/shared/clock",
        "FAKETIME_CACHE_DURATION": "1",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        "NO_FAKE_STAT": "1",
    }


def set_system_clocks(offset_s: int) -> None:
    """Sets the difference between real time and the system clocks of the processes that use `fake_clock`."""
    Path("/run/shared/clock.new").write_text(f"{offset_s:+}\n")
    os.replace("/run/shared/clock.new", "/run/shared/clock")
    time.sleep(2)  # The processes cache the file for a second.


@contextlib.contextmanager
def firewall(senders: list[str], packets: str = "") -> Iterator[None]:
    """Silently drops the packets from `senders` that match the nftables expression `packets`."""
    groups = ", ".join(str(group(host)) for host in senders)
    rule = f"type filter hook output priority 0; meta skgid {{ {groups} }} {packets} drop;"
    shell("nft -f -", f"table ip fault {{ chain out {{ {rule} }}; }}\n")
    yield
    shell("nft delete table ip fault")
