"""A TLS cluster of three replicas and four nodes, set up as in docs/getting-started/first-cluster.md."""

import fcntl
import json
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from machines import NODES, REPLICAS, Machine, address, check, set_system_clocks, shell, wait

from dev.testbed import output

SHARED = Path("/run/shared")
SERVERS = ",".join(f"{host}.example.com:7077" for host in REPLICAS)


def query(*arguments: str) -> Any:
    """Returns the JSON output of a command, which is empty if the command printed nothing."""
    return json.loads(output("rowen", "-o", "json", *arguments, timeout_s=60, good=None) or "{}")


def submit(arguments: str) -> None:
    """Submits a job. Exit code 3 means that the job was accepted, but has to wait."""
    shell(f"rowen submit {arguments} || test $? = 3")


class Job:
    """A gang with one worker on each of several nodes. Each worker holds a lock, which reveals overlapping attempts."""

    def __init__(self, name: str, workers: int, flags: str) -> None:
        self.name, self.workers, self.journal = name, workers, SHARED / name
        script = f"exec 9>{self.journal}.$ROWEN_RANK; flock -n 9 || echo overlap >>{self.journal}; "
        script += f"echo start >>{self.journal}; exec sleep 1d"
        submit(f"--name {name} --workers {workers} --set notice=2s {flags} -- sh -c '{script}'")
        self.wait_for_attempt(1)

    def starts(self) -> int:
        lines = self.journal.read_text().split() if self.journal.exists() else []
        check("overlap" not in lines, f"two attempts of {self.name} ran at once")
        return len(lines)

    def wait_for_attempt(self, attempt: int) -> None:
        def is_running() -> bool:
            return self.starts() == attempt * self.workers and query("job", "show", self.name).get("state") == "running"

        wait(f"attempt {attempt} of {self.name}", is_running)

    def check_survived(self) -> None:
        job = query("job", "show", self.name)
        found = (job.get("state"), job.get("attempt"), self.starts())
        check(found == ("running", 1, self.workers), f"{self.name} was stopped: {json.dumps(job)}")
        for rank in range(self.workers):
            with open(f"{self.journal}.{rank}") as lock:
                try:
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except BlockingIOError:
                    continue
                check(False, f"worker {rank} of {self.name} was stopped")


class Cluster:
    """c1 is the leader. The job `train` uses five of the eight GPUs on each node in `busy`, and must never be stopped."""

    def __init__(
        self,
        busy: Sequence[str] = NODES,
        settings: str = "",
        can_stall: Sequence[str] = (),
        fake_clocks: bool = False,
        join_tokens: bool = True,
        task_user: str = "tasks",
    ) -> None:
        self.settings, self.join_tokens, self.task_user = settings, join_tokens, task_user
        self.machines = {name: Machine(name, name in can_stall) for name in [*REPLICAS, *NODES]}
        os.environ.update(ROWEN_ADDR=SERVERS, ROWEN_TLS="/run/shared/operator/operator")
        if fake_clocks:
            set_system_clocks(0)
            for name in REPLICAS:
                self[name].use_fake_clock()
        self.start_replicas()
        self.start_agents()
        self.train = Job("train", len(busy), f"--gpus 5 --time-limit 7d --nodes {','.join(busy)}")
        wait("all nodes to have witnesses", lambda: all(len(self.node(n).get("witnesses", [])) == 3 for n in NODES))
        self.wait_healthy()

    def __getitem__(self, name: str) -> Machine:
        return self.machines[name]

    def configure_replica(self, name: str) -> None:
        paths = {"data": "data", "tls": "tls", "secret_key": "secret.key", "backups": "backups"}
        lines = [f'listen = "{address(name)}:7077"', f'advertise = "{name}.example.com:7077"']
        lines += [f'{key} = "/var/lib/rowen/{path}"' for key, path in paths.items()]
        self[name].append("serve.toml", "\n".join([*lines, f"join_tokens = {json.dumps(self.join_tokens)}", self.settings]))

    def start_replicas(self) -> None:
        for name in REPLICAS:
            self.configure_replica(name)
            if not self.join_tokens:
                self[name].run("mkdir /var/lib/rowen && cat >/var/lib/rowen/secret.key", "k" * 32)
        self["c1"].run("rowen cluster init --config /etc/rowen/serve.toml && chown -R rowen /var/lib/rowen")
        tls = self["c1"].files / "lib/rowen/tls"
        shell(f"mkdir ca && cp {tls}/ca.* ca && mv {tls}/operator .")
        self["c1"].service("start")
        self.wait_for_voters(1)
        for name in REPLICAS[1:]:
            if self.join_tokens:
                self[name].append("serve.env", "ROWEN_JOIN_TOKEN=" + shell("rowen join-token create --role replica"))
            else:
                shell(f"rowen cert issue --ca ca --role replica --name {name} --out {self[name].files}/lib/rowen/tls")
                self[name].run("rowen cluster join --config /etc/rowen/serve.toml --peer c1.example.com:7077")
                self[name].run("chown -R rowen /var/lib/rowen")
            self[name].service("start")
        self.wait_for_voters(3)

    def start_agents(self) -> None:
        if self.join_tokens:
            credentials = "ROWEN_JOIN_TOKEN=" + shell("rowen join-token create first")
        else:
            credentials = f"ROWEN_SERVERS={SERVERS}"
            nodes = {"names": "n[1-4]", "gpu": {"model": "H100", "count": 8, "memory_mib": 81920}, "leafs": "l1"}
            fabric = {"leafs": [{"names": "l1"}], "nodes": [nodes | {"cpus": 16, "memory_mib": 65536}]}
            shell("cat >fabric.json && rowen fabric set fabric.json", json.dumps(fabric))
        for name in NODES:
            if not self.join_tokens:
                shell(f"rowen cert issue --ca ca --role agent --name {name} --out {self[name].files}/etc/tls")
            flags = f"ROWEN_AGENT_FLAGS=--addr {address(name)} --simulate-gpus 8 --no-cgroup"
            user = self.task_user and f"ROWEN_TASK_USER={self.task_user}"
            self[name].append("agent.env", f"{credentials}\n{user}\n{flags}")
            self[name].service("start")
        wait("the nodes", lambda: [node["state"] for node in query("node", "list").get("nodes", [])] == ["up"] * 4)
        if self.join_tokens:
            # In an emergency, the token of the installation has long expired.
            shell("rowen join-token revoke first")

    def wait_for_voters(self, count: int) -> None:
        def voters() -> int:
            return sum(one["role"] != "learner" for one in query("cluster", "status").get("replicas", []))

        wait(f"{count} voting replicas", lambda: voters() == count)

    def leader(self) -> str | None:
        replicas = query("cluster", "status").get("replicas", [])
        return next((one["addr"].split(".")[0] for one in replicas if one["role"] == "leader"), None)

    def node(self, name: str) -> Any:
        return query("node", "show", name)

    def problems(self) -> dict[str, str]:
        """The messages in `rowen status`, by kind."""
        details = query("status", "--read", "stale").get("problem_details", [{"kind": "no_answer", "message": ""}])
        problems: dict[str, str] = {}
        for one in details:
            problems[one["kind"]] = f"{problems.get(one['kind'], '')} {one['message']}"
        return problems

    def wait_for_problem(self, kind: str, naming: str = "", seconds: float = 60) -> None:
        def is_listed() -> bool:
            return naming in (problems := self.problems()).get(kind, "") and kind in problems

        wait(f"`rowen status` to report {kind} {naming}", is_listed, seconds)

    def wait_healthy(self, *expected: str, seconds: float = 60) -> None:
        """Waits until `rowen status` lists only the `expected` kinds of problems."""
        what = f"`rowen status` to list {' and '.join(expected) or 'no problem'}"
        wait(what, lambda: set(self.problems()) == set(expected), seconds)

    def check_works(self) -> None:
        """Checks that a new job runs, and that `train` has run all the time."""
        shell("rowen submit --wait --timeout 60s --gpus 1 -- true")
        self.train.check_survived()
        check(query("status")["violations"] == [], "the state violates an invariant")
