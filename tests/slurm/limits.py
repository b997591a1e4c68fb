#!/usr/bin/env python3
"""Gives the same limits and jobs to Slurm and to Rowen, and compares which jobs start, wait or are rejected.

    ROWEN=target/debug/rowen tests/slurm/limits.py [--keep DIR] [PATTERN]...

The run needs root. Limits are set with sacctmgr, and reach Rowen only through `sacctmgr dump` and `rowen import slurm`.
limit_scenarios.py has the scenarios and the known differences. The reasons that Rowen's squeue must show come from the
table in docs/reference/limits-and-budgets.md.
"""

import argparse
import re
import shlex
import shutil
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from fnmatch import fnmatch
from itertools import groupby
from pathlib import Path

from clusters import Cluster
from limit_scenarios import DIFFERENCES, SCENARIOS
from running import machines

from dev.testbed import Failure, check, require_namespaces

DOCS = Path(__file__).resolve().parents[2] / "docs"
USERS = {"ann": 61001, "bob": 61002, "eve": 61003}
# A scenario uses at most 4 GPUs at a time, so two nodes always have free GPUs.
GPUS_PER_NODE, SCENARIOS_AT_ONCE = 16, 8
# Slurm delays a requeued job by 15 seconds.
WAIT_S = 60
# The last state must outlast Slurm's bf_interval, so that every scheduler has considered the waiting jobs again.
STABLE_S = 4
SETTINGS = "AccountingStorageEnforce=limits,safe,qos\nPriorityDecayHalfLife=0\nPriorityUsageResetPeriod=NONE\n"
QOS_LIMITS = "GrpJobs GrpSubmitJobs GrpTRES GrpTRESMins MaxJobsPU MaxSubmitJobsPU MaxTRESPerJob MaxTRESPerUser Flags".split()
# Any other error does not count as a rejection.
LIMIT_ERROR = (
    r"violates accounting/QOS policy|Node count specification invalid|(queue|team) \S+ (allows|has a GPU-hour budget)"
    r"|Invalid account|not permitted to use this partition|not a member|queue \S+ (accepts|rejects|does not)"
)


@dataclass(frozen=True)
class Step:
    line: str
    words: list[str]
    # The expected outcomes in Slurm and in Rowen. Both are empty if the step changes a limit.
    outcomes: tuple[str, str]
    difference: str | None


@dataclass(frozen=True)
class Scenario:
    name: str
    text: str
    setup: list[Step]
    steps: list[Step]

    @property
    def subaccounts(self) -> list[str]:
        """Each has the account without its last part as its parent, and follows that parent."""
        names = [name.split("_") for name in re.findall(rf"{self.name}(?:_[a-z]+)+", self.text)]
        return sorted({"_".join(name[:end]) for name in names for end in range(2, len(name) + 1)})

    @property
    def members(self) -> set[tuple[str, str]]:
        """The users and accounts of the associations: those of each `set user`, and of each command without `!`."""
        words = [step.words for step in self.setup + self.steps]
        actors = [line[0].partition(":") for line in words if "!" not in line[0]]
        found = {(user, account or self.name) for user, _, account in actors if user in USERS and account != "-"}
        return found | {(line[2], line[3]) for line in words if line[:2] == ["set", "user"]}


@dataclass
class Site:
    """Both clusters, with the limits that they share."""

    slurm: Cluster
    rowen: Cluster
    lock: threading.Lock = field(default_factory=threading.Lock)

    def sacctmgr(self, *words: str) -> str:
        return self.slurm.output("sacctmgr", "--immediate", *words)

    def create(self, scenarios: list[Scenario]) -> None:
        """Creates all accounts, QOS and partitions, and sets their first limits. Each sacctmgr call is slow."""
        if qos := sorted({name for scenario in scenarios for name in re.findall(r"set qos (\S+)", scenario.text)}):
            self.sacctmgr("add", "qos", ",".join(qos))
        self.sacctmgr("add", "account", ",".join(scenario.name for scenario in scenarios))
        for scenario in scenarios:
            for parent, below in groupby(sorted(scenario.subaccounts, key=parent_of), parent_of):
                self.sacctmgr("add", "account", ",".join(below), f"parent={parent}")
            for name in sorted(set(re.findall(rf"\b[pq]-{scenario.name}", scenario.text))):
                own = [word for step in scenario.setup if step.words[1:3] == ["partition", name] for word in step.words[3:]]
                with (self.slurm.directory / "slurm.conf").open("a") as conf:
                    # A node can be in at most 64 partitions.
                    print(f"PartitionName={name} Nodes=n[{'1-2' if name[0] == 'p' else '3-4'}]", *own, file=conf)
        for user in USERS:
            if accounts := sorted(account for one in scenarios for name, account in one.members if name == user):
                self.sacctmgr("add", "user", user, f"account={','.join(accounts)}")
        for step in (step for scenario in scenarios for step in scenario.setup):
            self.set_limits(step)

    def set_limits(self, step: Step) -> None:
        match step.words[1:]:
            case ["user", _, _]:
                pass
            case ["user", user, account, "default"]:
                self.sacctmgr("modify", "user", "where", f"name={user}", "set", f"DefaultAccount={account}")
            case ["user", user, account, *limits]:
                self.sacctmgr("modify", "user", "where", f"name={user}", f"account={account}", "set", *limits)
            case ["account" | "qos" as kind, name, *limits]:
                self.sacctmgr("modify", kind, "where", f"name={name}", "set", *limits)
            case words:
                check(words[0] == "partition", f"cannot read `{step.line}`")

    def import_limits(self) -> None:
        dump = self.slurm.directory / "accounts.cfg"
        self.sacctmgr("dump", "rowen", f"File={dump}")
        text = dump.read_text()
        if not re.search(r"(?m)^QOS - ", text):
            dump.write_text(self.qos_lines() + text)
        report = self.rowen.output("rowen", "import", "slurm", str(self.slurm.directory / "slurm.conf"), str(dump))
        (self.rowen.directory / "import.log").write_text(report)

    def qos_lines(self) -> str:
        """Returns the lines that Slurm 22.05 omits from a dump."""
        lines = ""
        for row in self.sacctmgr("-nP", "show", "qos", f"format=Name,{','.join(QOS_LIMITS)}").splitlines():
            name, *values = row.split("|")
            if limits := "".join(f":{key}={value}" for key, value in zip(QOS_LIMITS, values) if value):
                lines += f"QOS - '{name}'{limits}\n"
        return lines


class Side:
    """The jobs of one scenario in one cluster."""

    def __init__(self, cluster: Cluster, scenario: Scenario) -> None:
        self.cluster = cluster
        self.scenario = scenario
        self.is_rowen = cluster.directory.name == "rowen"
        self.owners: dict[str, str] = {}
        self.expected: dict[str, Counter[str]] = {}
        self.transcript: list[str] = []

    def run(self, actor: str, *words: str) -> subprocess.CompletedProcess[str]:
        """Runs a command as `root` or as USER:ACCOUNT."""
        user = actor.partition(":")[0]
        if user == "root":
            return self.cluster.run(*words)
        env = {key: value for key, value in self.cluster.env.items() if key != "ROWEN_TLS"}
        cluster = replace(self.cluster, env=env | {"ROWEN_ADDR": f"unix:{self.cluster.directory}/login.sock"})
        return cluster.run("/usr/bin/setpriv", f"--reuid={user}", "--regid=65534", "--init-groups", *words)

    def squeue(self, actor: str, jobs: list[str], columns: str) -> list[str]:
        names = ",".join(f"{self.scenario.name}.{job}" for job in jobs)
        done = self.run(actor, "squeue", "--noheader", "--array", f"--name={names}", f"--format={columns}")
        check(done.returncode == 0, f"squeue failed: {done.stderr}")
        return done.stdout.splitlines()

    def perform(self, step: Step) -> None:
        """Runs a step's command, and records the state that its job must reach."""
        outcome = step.outcomes[self.is_rowen]
        if step.words[0] == "job":
            self.expected[step.words[1]] = read_outcome(outcome, self.is_rowen)
            return
        actor, command, target, *options = step.words
        job = target.partition("_")[0]
        if actor in USERS:
            actor += f":{self.scenario.name}"
        done = self.run(actor, *self.command(actor, command, target, options))
        self.transcript.append(f"{step.line}\n{done.stdout}{done.stderr}")
        if outcome == "rejected":
            check(done.returncode != 0, "expected a rejection, but the command succeeded")
            check(re.search(LIMIT_ERROR, done.stderr), f"the error is not about a limit: {done.stderr}")
            self.expected.setdefault(job, Counter())
        else:
            check(done.returncode == 0, f"expected {outcome}, but the command failed: {done.stderr}")
            self.expected[job] = read_outcome(outcome, self.is_rowen)

    def command(self, actor: str, command: str, job: str, options: list[str]) -> list[str]:
        if command == "sbatch":
            self.owners[job] = actor
            account = actor.partition(":")[2].lstrip("!")
            # Later options override these.
            defaults = ["--partition=gpu", *([] if account == "-" else [f"--account={account}"])]
            defaults += [f"--job-name={self.scenario.name}.{job}", "--output=/dev/null", "--chdir=/"]
            return ["sbatch", *defaults, "--wrap=exec sleep 900", *options]
        job, separator, task = job.partition("_")
        ids = self.squeue(actor, [job], "%F")
        check(ids, f"job {job} is not active")
        job_id = ids[0] + separator + task
        if command == "scancel":
            return ["scancel", job_id]
        return ["scontrol", command, f"JobId={job_id}" if command == "update" else job_id, *options]

    def states(self) -> dict[str, Counter[str]]:
        """Counts each job's array tasks by their state or, if they wait, by their reason."""
        found = {job: Counter[str]() for job in self.expected}
        for owner in set(self.owners.values()):
            for line in self.squeue(owner, [job for job in self.owners if self.owners[job] == owner], "%j|%T|%r"):
                name, state, reason = line.split("|")
                found[name.rpartition(".")[2]][reason if state == "PENDING" else state.lower()] += 1
        return found

    def settle(self, timeout_s: float) -> None:
        """Waits until all jobs, including those of earlier steps, are in their expected states."""
        deadline = time.monotonic() + timeout_s
        while (found := self.states()) != self.expected:
            wrong = [job for job in found if found[job] != self.expected[job]]
            problems = [f"job {job} is {dict(found[job])}, not {dict(self.expected[job])}" for job in wrong]
            check(time.monotonic() < deadline, "; ".join(problems))
            time.sleep(0.5)

    def cancel_all(self) -> None:
        for job, owner in self.owners.items():
            self.run(owner, "scancel", f"--name={self.scenario.name}.{job}")


def parent_of(account: str) -> str:
    return account.rpartition("_")[0]


def read_scenarios() -> list[Scenario]:
    scenarios = []
    for block in SCENARIOS.split("\n== ")[1:]:
        name, _, text = block.partition("\n")
        text = text.replace("@", name)
        steps = [read_step(line) for line in text.splitlines() if line and not line.startswith("#")]
        first = next(index for index, step in enumerate(steps) if step.words[0] != "set")
        scenarios.append(Scenario(name, text, steps[:first], steps[first:]))
    check(len({scenario.name for scenario in scenarios}) == len(scenarios), "two scenarios have the same name")
    cited = {step.difference for scenario in scenarios for step in scenario.steps if step.difference}
    check(cited == set(DIFFERENCES), f"unlisted or unused differences: {cited ^ set(DIFFERENCES)}")
    return scenarios


def read_step(line: str) -> Step:
    command, _, result = line.partition(" -> ")
    if " | " not in result:
        return Step(line, shlex.split(command), (result, result), None)
    theirs, ours, difference = result.split(" | ")
    check(theirs != ours, f"`{line}` lists a difference between equal outcomes")
    return Step(line, shlex.split(command), (theirs, ours), difference)


def read_outcome(outcome: str, is_rowen: bool) -> Counter[str]:
    states = Counter[str]()
    for part in outcome.split(", ") if outcome != "gone" else ():
        count, state = part.split(" ", 1) if part[0].isdigit() else ("1", part)
        theirs, _, flag = state.partition("/")
        states[documented_reason(flag) if is_rowen and flag else theirs] += int(count)
    return states


def documented_reason(flag: str) -> str:
    reference = (DOCS / "reference/limits-and-budgets.md").read_text()
    if row := re.search(rf"(?m)^\|[^|]*\|[^|]*`--{flag}`[^|]*\| `(\w+)` \|$", reference):
        return row[1]
    raise Failure(f"the reference has no reason for --{flag}")


def play(site: Site, scenario: Scenario) -> list[str]:
    """Runs a scenario in both clusters, and returns its failures. A failure stops only that cluster's part."""
    sides = [Side(cluster, scenario) for cluster in (site.slurm, site.rowen)]
    failures: dict[Side, str] = {}

    def attempt(side: Side, where: str, step: Step | None, timeout_s: float | None) -> None:
        try:
            if side not in failures and step:
                side.perform(step)
            if side not in failures and timeout_s is not None:
                side.settle(timeout_s)
        except Failure as failure:
            failures[side] = f"{scenario.name}, in {side.cluster.directory.name}, {where}: {failure}"

    for step, following in zip(scenario.steps, [*scenario.steps[1:], None]):
        is_change = step.words[0] == "set"
        if is_change:
            with site.lock:
                site.set_limits(step)
                site.import_limits()
        # The `job` lines after a command describe the same moment.
        timeout_s = None if following and following.words[0] == "job" else WAIT_S
        for side in sides:
            attempt(side, f"at `{step.line}`", None if is_change else step, timeout_s)
    time.sleep(STABLE_S)
    for side in sides:
        attempt(side, f"{STABLE_S} s after the last step", None, 0)
        side.cancel_all()
        with (side.cluster.directory / "commands.log").open("a") as log:
            log.write("".join([f"== {scenario.name}\n", *side.transcript]))
    print(*[f"FAILED {text}" for text in failures.values()] or [f"ok {scenario.name}"], sep="\n", flush=True)
    return list(failures.values())


def add_users(directory: Path) -> None:
    """Adds the users to copies of /etc/passwd and /etc/group, which only this mount namespace uses."""
    lines = "".join(f"{name}:x:{uid}:65534::/:/bin/sh\n" for name, uid in USERS.items())
    (directory / "passwd").write_text(lines + Path("/etc/passwd").read_text())
    (directory / "group").write_text("cameras:x:61100:ann\n" + Path("/etc/group").read_text())
    for name in ("passwd", "group"):
        subprocess.run(["mount", "--bind", directory / name, f"/etc/{name}"], check=True)


def start(directory: Path, scenarios: list[Scenario]) -> Site:
    add_users(directory)
    with ThreadPoolExecutor() as pool:
        slurm = pool.submit(machines.slurm, directory / "slurm", GPUS_PER_NODE, SETTINGS)
        rowen = pool.submit(machines.rowen, directory / "rowen", GPUS_PER_NODE, has_login_node=True)
        site = Site(slurm.result(), rowen.result())
    site.create(scenarios)
    site.slurm.output("scontrol", "reconfigure")
    machines.wait_for_nodes(site.slurm)
    site.import_limits()
    return site


def keep(site: Site, target: Path) -> None:
    for cluster in (site.slurm, site.rowen):
        kept = target / cluster.directory.name
        kept.mkdir(parents=True, exist_ok=True)
        for path in cluster.directory.iterdir():
            if path.suffix in (".log", ".cfg", ".conf"):
                shutil.copy(path, kept)
    columns = "JobID,User,Account,Partition,Submit,Eligible,Start,End,Elapsed,Timelimit,State,AllocTRES,NodeList"
    (target / "slurm/sacct.txt").write_text(site.slurm.output("sacct", "-aXDP", f"--format={columns}"))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("patterns", nargs="*", default=["*"], help="names of the scenarios to run, with wildcards")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="save the logs, the dump and the job history here")
    arguments = parser.parse_args()
    scenarios = [one for one in read_scenarios() if any(fnmatch(one.name, pattern) for pattern in arguments.patterns)]
    if not scenarios:
        raise SystemExit("no scenario matches the patterns")
    require_namespaces()
    machines.install()
    machines.isolate()
    began = time.monotonic()
    site = start(machines.prepare(), scenarios)
    print(f"both clusters have their limits after {time.monotonic() - began:.0f} s", flush=True)
    with ThreadPoolExecutor(SCENARIOS_AT_ONCE) as pool:
        failures = list(pool.map(lambda scenario: play(site, scenario), scenarios))
    if arguments.keep:
        keep(site, arguments.keep)
    results = Counter[str]()
    for scenario, failed in zip(scenarios, failures):
        differs = any(step.difference for step in scenario.steps)
        results["FAILED" if failed else "with listed differences" if differs else "identical"] += 1
    print(f"{len(scenarios)} scenarios in {time.monotonic() - began:.0f} s: {dict(results)}")
    sys.exit(any(failures))


if __name__ == "__main__":
    main()
