#!/usr/bin/env python3
"""Tests a cluster with `rowen doctor --cluster`, NCCL jobs and a preempted vLLM stream, and writes one report.

Run it as an operator, with ROWEN_ADDR and your credentials in the environment. ROWEN names the binary (default: rowen).
It exits with 0 if all checks passed, 1 if one failed, 3 if one could not run, and 130 after an interruption.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import secrets
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

ROWEN, BUYER, COMMAND_S = os.environ.get("ROWEN", "rowen"), "first-day", 60
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
# Signals only set this flag. An exception could arrive in the middle of a change to the cluster, or of the cleanup.
INTERRUPTED = threading.Event()
# A gateway's own test requests also generate a few tokens, which must not count as a continuation.
TEST_TOKENS = 16
SECRET_NAME = r"(?:key|token|secret|password|authorization)(?![a-z])"
SECRET = rf"""(?ix) (?:sk-rowen-|rowen_join_|rowen_console_)[\w.-]+ | \b(?:hf_|eyJ)[a-z0-9][\w.-]{{29,}} | [0-9a-f]{{32,}}
    | (?<=://)[^\s/]+@ | \?\w[^\s=]*=\S+ | bearer\ \S+ | {SECRET_NAME}["']?\ ?[=:].* | --[\w-]*{SECRET_NAME}\ \S+"""
# The program is an argument, because the nodes may share no file system with this machine.
WORKER = """
import datetime, glob, os, sys
backend, env, opened = sys.argv[1], os.environ, 0
try:
    import torch, torch.distributed as dist
    assert getattr(dist, f"is_{backend}_available")(), f"PyTorch was built without {backend}"
except (ImportError, AssertionError) as error:
    print(error)
    sys.exit(127)
print("PyTorch", torch.__version__, "CUDA", torch.version.cuda, "Linux", os.uname().release, "GPU", env["ROWEN_GPUS"])
if backend == "nccl":
    os.system("nvidia-smi --query-gpu=name,driver_version --format=csv,noheader; nvidia-smi topo -m")
    torch.cuda.set_device(0)
for path in glob.glob("/dev/nvidia[0-9]*"):
    try:
        os.close(os.open(path, os.O_RDONLY))
        opened += 1
    except OSError as error:
        print(error)
if "ROWEN_ROLE" in env:
    env.update(MASTER_ADDR=env["ROWEN_ROLE_A_ADDR"], MASTER_PORT=env["ROWEN_ROLE_A_PORT"], RANK=env["ROWEN_JOB_RANK"])
rank = int(env["RANK"])
dist.init_process_group(backend, rank=rank, world_size=2, timeout=datetime.timedelta(minutes=2))
values = torch.full((1 << 22,), rank + 1.0, device="cuda" if backend == "nccl" else "cpu")
dist.all_reduce(values)
assert (values == 3).all(), "the all-reduce returned a wrong sum"
dist.barrier()
dist.destroy_process_group()
print(f"rank {rank} has the correct sum and can open {opened} GPUs")
"""


class CannotRun(Exception):
    """A prerequisite is missing. Any other exception fails the check."""


class Check:
    """The deadline, evidence and cleanup of one check. Everything that it creates has the same random name."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.options, self.name, self.cleanup = options, f"first-day-{secrets.token_hex(4)}", ExitStack()
        self.deadline = time.monotonic() + options.timeout
        self.record: dict[str, Any] = {"result": "passed", "message": "", "cleanup_errors": []}
        self.job_flags = ["--name", self.name, "--queue", options.queue, "--priority", "0", "--time-limit", "10m"]
        self.job_flags += ["--set", "working_dir=/", "--set", "notice=5s"]

    def run(self, test: Callable[[Check], str]) -> dict[str, Any]:
        start = time.monotonic()
        with self.cleanup:
            try:
                require(not INTERRUPTED.is_set(), "interrupted", CannotRun)
                self.record["message"] = test(self)
            except Exception as error:
                result = "could not run" if isinstance(error, CannotRun) else "failed"
                self.record.update(result=result, message=str(error) or repr(error))
        return self.record | {"seconds": round(time.monotonic() - start)}

    def wait(self, what: str, condition: Callable[[], Any], error: type[Exception] = RuntimeError) -> Any:
        while not (value := condition()):
            require(not INTERRUPTED.is_set(), "interrupted", CannotRun)
            require(time.monotonic() < self.deadline, f"timed out waiting for {what}; see --timeout", error)
            time.sleep(0.5)
        return value

    def attach(self, title: str, *words: object) -> None:
        """Adds a command's output to the report when the check ends, before earlier changes are undone."""
        self.cleanup.callback(lambda: self.record.update({title: excerpt(attempt(rowen, *words, with_stderr=True))}))

    def undo(self, *words: str) -> None:
        """Schedules a cleanup command. Call this first, because a change can take effect although its command fails."""

        @self.cleanup.callback
        def remove() -> None:
            try:
                rowen(*words)
            except Exception as error:
                if not re.search(f"{self.name} not found|there is no .*{self.name}", str(error)):
                    self.record["cleanup_errors"].append(f"run `rowen {' '.join(words)}`: {error}")

    def submit(self, *words: object, stdin: str = "") -> Callable[[], Any]:
        """Submits a job, and returns a function that reads its state."""
        self.undo("cancel", "--me", "--name", self.name)
        job = rowen("submit", "--parsable", *self.job_flags, *words, stdin=stdin).strip()
        self.attach("job_state", "why", job)
        self.attach("job_log", "logs", job)
        return lambda: query("job", "show", job)


def doctor(check: Check) -> str:
    options, nodes = check.options, ",".join(node["name"] for node in free_nodes(1, 1))
    directory = Path(check.cleanup.enter_context(tempfile.TemporaryDirectory()))
    words = [ROWEN, "doctor", "--cluster", "--nodes", nodes, "--queue", options.queue, f"--report={directory}/report"]
    words += ["--command", options.doctor_command] if options.doctor_command else []
    with (directory / "log").open("w") as log:
        process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True)
    try:
        check.wait("`rowen doctor`", lambda: process.poll() is not None)
    finally:
        process.terminate()  # The command then cancels its own jobs.
        try:
            process.wait(COMMAND_S)
        except subprocess.TimeoutExpired:
            process.kill()
            check.record["cleanup_errors"].append("`rowen doctor` was killed; look for its jobs with `rowen queue`")
        check.record["log"] = excerpt((directory / "log").read_text())
    require((directory / "report").exists(), " ".join(check.record["log"]), CannotRun)
    report = check.record["report"] = json.loads((directory / "report").read_text())
    remarks = [f"{one['status']}: {one['message']}" for one in report["findings"] if one["status"] != "ok"]
    failed = {one["check"] for one in report["findings"] if one["status"] == "failed"}
    is_missing = failed == {"all-reduce"} and {run["failure"] for run in report["runs"]} == {"exit code 127"}
    require(process.returncode == 0, "; ".join(remarks), CannotRun if is_missing else RuntimeError)
    require(report["runs"], "no all-reduce ran, because it needs two free nodes with the same GPUs", CannotRun)
    return "; ".join([f"tested {len(report['nodes'])} free nodes", *remarks])


def all_reduce(check: Check, nodes: list[Any], own_gpus: int, restart: str = "") -> str:
    """Runs two workers, or two roles if `restart` is set. Each must be able to open exactly `own_gpus` GPUs."""
    backend, names = check.options.backend, [node["name"] for node in nodes]
    a, b = ({"resources": {"gpus": 1}, "nodes": {"only": name}} for name in (names[0], names[-1]))
    policy = {"restart": restart, "restarts": 0} if restart == "replica" else {}
    shape = {"roles": [{"name": "a", **a}, {"name": "b", **b, **policy}]} if restart else {"workers": 2, **a}
    command = ["sh", "-c", f'{check.options.python} -u -c "$0" {backend}', WORKER]
    spec = {"command": command, "env": {"NCCL_DEBUG": "INFO"}, **shape}
    show = check.submit("--format", "json", "-", stdin=json.dumps(spec))
    check.wait("free GPUs", lambda: show()["state"] not in ("queued", "holding"), CannotRun)
    check.wait("the all-reduce", lambda: show()["ended_unix_ms"])
    job = show()
    require(job["exit_code"] != 127, f"the nodes have no PyTorch with {backend}; use --python", CannotRun)
    require(job["state"] == "completed", f"job {job['id']}: {job['reason']}")
    log = rowen("logs", job["id"])
    check.record["transports"] = sorted(set(re.findall(r"NCCL INFO .* via (\S+)", log)))
    opened = dict(re.findall(r"rank (\d) has the correct sum and can open (\d+) GPUs", log))
    require(len(opened) == 2, "a worker exited without a result")
    message = f"{backend} returned the correct sum on {' and '.join(names)}"
    if any(node["simulated"] for node in nodes):
        return f"{message}; device access is not tested on simulated GPUs"
    counts = " and ".join(opened.values())
    require(set(opened.values()) == {str(own_gpus)}, f"{message}, but the ranks can open {counts} GPUs, not {own_gpus}")
    return f"{message}, and other GPUs are blocked"


def stream(check: Check) -> str:
    """Streams from both instances, because neither the gateway's choice nor the scheduler's victim can be selected."""
    tokens = check.options.tokens
    require(check.options.gateway, "name a gateway with --gateway", CannotRun)
    key, instances = serve(check)
    flags = preempting_flags(check, instances)
    before = {one["id"]: metric(one, "generation_tokens_total") for one in instances}
    answers: list[Answer] = []
    for _ in instances:
        answers.append(Answer(check, key))
        answers[-1].start()
        check.wait("the first tokens", lambda: len(answers[-1].events) > 2 or not answers[-1].is_alive())
    were_busy = all(metric(one, "num_requests_running") == 1 for one in instances)
    if flags:
        job = check.submit(*flags)
    else:
        # A node drain would stop other fillers too, and would keep the instance until a replacement is ready.
        rowen("filler", "scale", check.name, 1, "--min", 1)
    check.wait("the streams to end", lambda: not any(answer.is_alive() for answer in answers))
    texts = [answer.verified_text(tokens) for answer in answers]
    check.record.update(same_text=texts[0] == texts[1], longest_pause_s=max(answer.pause_s for answer in answers))
    left = [one for one in ready_instances(check) if one["id"] in before]
    moved = sum(metric(one, "generation_tokens_total") - before[one["id"]] for one in left) - tokens
    has_moved = were_busy and len(left) == 1 and TEST_TOKENS < moved
    require(has_moved, "no stream was seen to move before it ended; raise --tokens", CannotRun)
    if flags:
        check.wait("the preempting job", lambda: job()["running_unix_ms"])
    cause = "a job preempted an instance" if flags else "scaling down stopped an instance on a guest node"
    return f"{cause}, and the other instance generated the last {moved:.0f} of its stream's {tokens} tokens"


def serve(check: Check) -> tuple[str, list[Any]]:
    """Deploys two instances of a free, private model. Returns a key and the instances."""
    name, options = check.name, check.options
    require(options.filler.is_file(), f"{options.filler} does not exist; use --filler", CannotRun)
    get(f"{options.gateway}/healthz")
    options.variables += query("filler", "validate", options.filler)["env"].items()
    if all(buyer["tenant"] != BUYER for buyer in query("buyer", "list")["buyers"]):
        rowen("buyer", "set", BUYER, "--credit", "0.01")
    check.undo("model", "price", name, "--withdraw")
    rowen("model", "price", name, "--input", 0, "--output", 0)
    check.undo("key", "revoke", name, "--tenant", BUYER)
    key = query("key", "create", name, "--tenant", BUYER, "--model", name, "--expires", "1d")["secret"]
    settings = f"""name={name} serve.model={name} serve.tenant={BUYER} serve.autoscale=false serve.concurrency=1
        instances.min=2 instances.max=2 value_per_gpu_hour=0 notice=3s withdraw=1s"""
    check.undo("filler", "remove", name)
    rowen("filler", "deploy", options.filler, *(f"--set={setting}" for setting in settings.split()))
    check.attach("events", "filler", "story", name)
    events = lambda: query("filler", "story", name)["events"]
    started = lambda: [event["instance"] for event in events() if event["code"] == "started"]
    check.wait("GPUs for two instances", lambda: len(started()) >= 2, CannotRun)
    for number in started()[:2]:
        check.attach(f"instance_{number}_log", "filler", "logs", name, "--instance", number)
    failure = lambda: query("filler", "show", name)["failure"]
    check.wait("two ready instances", lambda: len(ready_instances(check)) == 2 or failure())
    instances = ready_instances(check)
    require(len(instances) == 2, f"the engine did not start: {failure()}")
    time.sleep(3)  # The gateway tests each new instance before it routes requests there.
    return key, instances


def ready_instances(check: Check) -> list[Any]:
    return [one for one in query("filler", "show", check.name)["instances"] if one["state"] == "ready"]


def preempting_flags(check: Check, instances: list[Any]) -> list[object]:
    """Describes the smallest job that preempts one of the instances and no job. Returns no flags on guest nodes."""
    names = {one["node"] for one in instances}
    nodes = [node for node in query("node", "list")["nodes"] if node["name"] in names and not node.get("guest")]
    for node in nodes:
        for gpus in range(1, len(node["gpus"]) + 1):
            flags = ["--nodes", node["name"], "--gpus", gpus, "--", "sleep", 590]
            owners = [victim["owner"] for victim in query("plan", *check.job_flags, *flags)["victims"]]
            if {one["kind"] for one in owners} == {"filler"} and [one["name"] for one in owners].count(check.name) == 1:
                return flags
    require(not nodes, "no job can preempt exactly one instance; check --queue and the filler's queue", CannotRun)
    return []


class Answer(threading.Thread):
    """Reads one chat stream from the gateway."""

    def __init__(self, check: Check, key: str) -> None:
        super().__init__(daemon=True)
        messages = [{"role": "user", "content": "Write a very long story."}]
        body = {"model": check.name, "messages": messages, "stream": True, "stream_options": {"include_usage": True}}
        data = json.dumps({**body, "temperature": 0, "max_tokens": check.options.tokens, "ignore_eos": True}).encode()
        headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json"}
        self.request = urllib.request.Request(f"{check.options.gateway}/v1/chat/completions", data, headers)
        self.events: list[str] = []
        self.pause_s = 0.0

    def run(self) -> None:
        try:
            with HTTP.open(self.request, timeout=COMMAND_S) as response:
                last = None
                for line in filter(lambda line: line.startswith(b"data: "), response):
                    now = time.monotonic()
                    self.pause_s, last = max(self.pause_s, round(now - (last or now), 2)), now
                    self.events.append(line[6:].decode().strip())
        except Exception as error:
            self.events.append(f"{error} {attempt(error.read) if hasattr(error, 'read') else ''}")

    def verified_text(self, tokens: int) -> str:
        require(self.events[-1:] == ["[DONE]"], f"a stream ended with {self.events[-1:]}")
        events = [json.loads(event) for event in self.events[:-1]]
        is_whole = (events[-1].get("usage") or {}).get("completion_tokens") == tokens
        require(is_whole, f"a stream ended with {events[-1]} instead of {tokens} tokens")
        require(len({event.get("id") for event in events}) == 1, "a stream changed its ID or contained an error")
        deltas = [choice["delta"] for event in events for choice in event["choices"]]
        return "".join(delta.get(part) or "" for delta in deltas for part in ("reasoning", "content"))


def metric(instance: Any, name: str) -> float:
    """Reads an engine's metric. The gateway's count of continuations would include other buyers' streams."""
    text = get(f"http://{instance['address']}/metrics")
    return sum(map(float, re.findall(rf"(?m)^vllm:{name}(?:{{.*}})? (\S+)", text)))


def get(url: str) -> str:
    try:
        with HTTP.open(url, timeout=10) as response:
            return str(response.read().decode())
    except (OSError, ValueError) as error:
        raise CannotRun(f"cannot read {url}: {error}; run the script on a gateway's machine") from error


def free_nodes(count: int, gpus: int) -> list[Any]:
    """Returns all nodes that have at least `gpus` GPUs and run only fillers on them. There must be `count` nodes."""

    def is_free(node: Any) -> bool:
        owners = [use["owner"] for gpu in node["gpus"] for use in (gpu, *gpu["shares"])]
        kinds = {owner["kind"] for owner in owners + [gpu["held_for"] for gpu in node["gpus"]] if owner}
        return (node["state"], node["duty"], node["lease"]) == ("up", "in service", None) and kinds <= {"filler"}

    nodes = query("node", "list")["nodes"]
    ordinary = [node for node in nodes if not node.get("guest")]
    require(ordinary or not nodes, "the cluster has only guest nodes, which run no jobs", CannotRun)
    free = [node for node in ordinary if len(node["gpus"]) >= gpus and is_free(node)]
    require(len(free) >= count, f"found {len(free)} of {count} nodes with no jobs and {gpus} or more GPUs", CannotRun)
    return free


def describe_cluster() -> dict[str, Any]:
    """Returns versions and hardware, without the names of other users' jobs."""
    status, nodes = query("status"), query("node", "list")["nodes"]
    keys = "name block state duty guest simulated agent_version gpu_model cpus memory_mib".split()
    nodes = [{key: node.get(key) for key in keys} | {"gpus": len(node["gpus"])} for node in nodes]
    return {"client": query("version"), "server": status["version"], "problems": status["problems"], "nodes": nodes}


def rowen(*words: object, stdin: str = "", with_stderr: bool = False) -> str:
    # The new session keeps Ctrl-C away from the command. Exit code 3 means that a job has to wait.
    done = subprocess.run([ROWEN, *map(str, words)], input=stdin, capture_output=True, errors="replace",
                          timeout=COMMAND_S, start_new_session=True)
    require(done.returncode in (0, 3), done.stderr.strip(), CannotRun if done.returncode == 4 else RuntimeError)
    return done.stdout + (done.stderr if with_stderr else "")


def query(*words: object) -> Any:
    return json.loads(rowen("-o", "json", *words))


def require(condition: object, message: str, error: type[Exception] = RuntimeError) -> None:
    if not condition:
        raise error(message)


def attempt(function: Callable[..., Any], *arguments: object, **options: object) -> Any:
    try:
        return function(*arguments, **options)
    except Exception as error:
        return f"unavailable: {error}"


def excerpt(log: str) -> list[str]:
    """Keeps the start of a log, which has the versions, and the end, which has the errors."""
    lines = log.splitlines()
    return lines if len(lines) <= 200 else [*lines[:80], f"({len(lines) - 200} lines omitted)", *lines[-120:]]


def redact(value: Any, variables: list[tuple[str, Any]]) -> Any:
    """Hides credentials by their form, and the values of variables with names such as HF_TOKEN."""
    if isinstance(value, dict):
        return {key: redact(item, variables) for key, item in value.items()}
    if isinstance(value, list):
        return [redact(item, variables) for item in value]
    if not isinstance(value, str):
        return value
    for name, secret in variables:
        if len(str(secret)) >= 8 and re.search(SECRET_NAME, name.lower()):
            value = value.replace(str(secret), "(hidden)")
    return re.sub(SECRET, "(hidden)", value)[:2000]


CHECKS: dict[str, Callable[[Check], str]] = {
    "doctor": doctor,
    "isolation": lambda check: all_reduce(check, free_nodes(1, gpus=3)[:1], own_gpus=2),
    "roles-peers": lambda check: all_reduce(check, free_nodes(1, gpus=2)[:1], own_gpus=2, restart="job"),
    "roles-isolated": lambda check: all_reduce(check, free_nodes(1, gpus=2)[:1], own_gpus=1, restart="replica"),
    "roles-nodes": lambda check: all_reduce(check, free_nodes(2, gpus=1)[:2], own_gpus=1, restart="job"),
    "stream": stream,
}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    flag, example = parser.add_argument, Path(__file__).resolve().parent.parent / "examples/engines/vllm.yaml"
    flag("--gateway", type=lambda url: url.rstrip("/").removesuffix("/v1"), help="URL of a running gateway")
    flag("--filler", type=Path, default=example, help="filler file that serves a model with vLLM")
    flag("--tokens", type=int, default=4000, help="length of each stream, which must last about ten seconds")
    flag("--python", default="python3", help="shell command that starts Python with PyTorch on the nodes")
    flag("--backend", choices=("nccl", "gloo"), default="nccl", help="PyTorch backend; gloo is only for rehearsals")
    flag("--doctor-command", help="replaces the --command of `rowen doctor --cluster`")
    flag("--queue", default="default", help="queue to submit the jobs to")
    flag("--only", nargs="+", choices=CHECKS, default=list(CHECKS), metavar="CHECK", help="checks to run")
    flag("--timeout", type=int, default=1800, help="time limit of each check, in seconds")
    flag("--report", type=Path, default=time.strftime("first-day-%Y%m%d-%H%M%S.json"), help="new file for the report")
    options = parser.parse_args(namespace=argparse.Namespace(variables=list(os.environ.items())))
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:  # `nohup` ignores hangups.
            signal.signal(number, lambda *_: INTERRUPTED.set())
    try:
        cluster = describe_cluster()
        options.report.touch(exist_ok=False)
    except Exception as error:
        parser.exit(2, f"error: cannot start: {error}\n")
    caveats = {
        "GPUs are simulated": any(node["simulated"] for node in cluster["nodes"]),
        "the backend was gloo, not NCCL": options.backend != "nccl",
        "`rowen doctor` ran a custom command, which may not use NCCL": options.doctor_command,
        "the filler was a custom file; its logs identify the engine": options.filler != example,
        "only some checks were selected": set(options.only) != set(CHECKS),
    }
    notes, checks = [text for text, applies in caveats.items() if applies], dict[str, Any]()
    report = {"started": time.strftime("%FT%T%z"), "caveats": notes, "checks": checks, "cluster": cluster}
    print(f"Writing the report to {options.report}.", *notes, sep="\nnote: ", flush=True)
    for name in dict.fromkeys(options.only):
        one = checks[name] = redact(Check(options).run(CHECKS[name]), options.variables)
        options.report.write_text(json.dumps(redact(report, options.variables), indent=2) + "\n")
        with suppress(OSError):  # After a hangup, the terminal is gone.
            print(f"{name}: {one['result']}: {one['message']}", *one["cleanup_errors"], sep="\n  cleanup: ", flush=True)
    results = {"failed" if one["cleanup_errors"] else one["result"] for one in checks.values()}
    return 130 if INTERRUPTED.is_set() else 1 if "failed" in results else 3 if "could not run" in results else 0


if __name__ == "__main__":
    sys.exit(main())
