"""Tests Rowen on this machine's GPUs; see run.sh. Exits with 1 if a check fails, and with 3 if one cannot run on a real GPU."""

import argparse
import importlib.util
import json
import os
import shutil
import sys
import tempfile
import time
from pathlib import Path

from drivers import Smi, StandIn
from node import CannotRun, Failed, Node, expect

# The cleanup has the rest of the eight minutes.
LIMIT_S = 450


def needs_real_gpu(node):
    if not node.driver.is_real:
        raise CannotRun("it needs a real GPU")


def needs_process_ids(node, job):
    """In a container, the driver can omit processes, or list them under the machine's IDs."""
    pid = node.facts(job)["pid"]
    try:
        node.until("the driver to list the job", lambda: pid in node.driver.pids(), 3)
    except Failed:
        raise CannotRun("nvidia-smi does not list the process IDs of this PID namespace") from None


def discovery(node):
    found = json.loads(node.run("probe-gpus"))
    ours = sorted((gpu["uuid"], gpu["model"], gpu["memory_mib"]) for gpu in found["gpus"])
    expect(ours == node.gpus, f"Rowen finds {ours}, but the driver has {node.gpus}")
    expect(not (found["note"] and node.driver.is_real), found["note"])
    expect(not node.faults() and not node.driver.pids(), f"faults: {node.faults()}, processes: {node.driver.pids()}")
    return f"{len(ours)} × {ours[0][1]}, {ours[0][2]} MiB"


def usage(node):
    job = node.submit("busy", 30)
    node.facts(job)
    theirs = node.driver.used_mib()
    programs = [program for gpu in json.loads(node.run("probe-gpus", "usage")) for program in gpu["programs"]]
    expect({program["pid"] for program in programs} == node.driver.pids(), f"Rowen lists {programs}")

    def measured():
        used = node.job(job).get("usage") or {}
        # NVML's figure can include the memory that the driver reserves.
        return used if abs((used.get("peak_gpu_memory_mib") or 0) - theirs) < 1024 and used.get("gpu_load_percent") else None

    used = node.until(f"a sample with load and {theirs} MiB", measured)
    return f"{used['peak_gpu_memory_mib']} MiB against the driver's {theirs}, at a mean load of {used['gpu_load_percent']}%"


def no_gpus(node):
    needs_real_gpu(node)
    why = node.json("node", "show", "n1").get("unlimited", "").partition("GPUs: ")[2]
    if why:
        raise CannotRun(f"the agent cannot isolate GPUs: {why}")
    job = node.submit("peek", flags=["--gpus", 0])
    node.end(job, "completed")
    expect(not node.facts(job)["has_opened"], "a job without GPUs has opened one")
    return node.facts(job)["error"].splitlines()[0]


def torchrun(node):
    needs_real_gpu(node)
    if node.user.pw_uid == 0:
        raise CannotRun(f"no ordinary user can start {sys.executable}")
    command = [sys.executable, "-m", "torch.distributed.run", "--nproc-per-node", len(node.gpus), node.work[1], "all_reduce"]
    job = node.run("submit", "--parsable", "--gpus", len(node.gpus), "--", *command)
    node.end(job, "completed")
    facts = node.facts(job)
    expect((facts["sum"], facts["uid"]) == (len(node.gpus), node.user.pw_uid), f"the job printed {facts}")
    return f"NCCL works for {node.user.pw_name}"


def handover(node):
    filler = {"name": "engine", "command": [*map(str, node.work), "serve", "90"], "readiness": {"http": "/health"}}
    filler |= {"resources": {"gpus": 1}, "instances": {"max": len(node.gpus)}, "value_per_gpu_hour": 1}
    filler["env"] = {name: os.environ[name] for name in ("PYTHONPATH",) if name in os.environ}
    (node.directory / "engine.json").write_text(json.dumps(filler))
    node.run("filler", "deploy", "engine.json")

    def is_ready():
        return [one["state"] for one in node.json("filler", "show", "engine")["instances"]] == ["ready"] * len(node.gpus)

    node.until("the filler", is_ready)
    expect(node.driver.used_mib() > 0.85 * node.gpus[0][2], f"the filler holds only {node.driver.used_mib()} MiB")
    fillers, submitted = node.driver.pids(), time.time()
    job = node.submit("hold", 90)
    first_kernel = node.facts(job)["first_kernel"]
    expect(not fillers & node.driver.pids(), "the filler is still on the GPU")
    node.run("cancel", job)
    expect(node.end(job, "cancelled")["attempt"] == 1, "the job was restarted")
    ended = time.time()
    node.until("the filler's return", is_ready, 90)
    return f"first kernel {first_kernel - submitted:.1f} s after the submission; filler ready {time.time() - ended:.1f} s after the end"


def blames_the_job(node, kind, percent, error):
    job = node.submit(kind, percent)
    shown = node.end(job, "failed")
    expect(error in node.log(job), f"the log lacks {error!r}: {node.log(job)[-1500:]}")
    expect((shown["attempt"], shown["exit_code"] != 0) == (1, True), f"the node was blamed: {shown['reason']}")
    node.end(node.submit("exit"), "completed")
    expect(not node.faults(), f"the GPU is out of service: {node.faults()}")
    return shown["reason"]


def assertion(node):
    return blames_the_job(node, "assertion", 0, "device-side assert")


def illegal_address(node):
    if node.driver.is_real and not importlib.util.find_spec("numpy"):
        raise CannotRun("PyTorch needs NumPy to address foreign memory")
    return blames_the_job(node, "illegal_address", 0, "illegal memory access")


def out_of_memory(node):
    return blames_the_job(node, "exit", 200, "out of memory")


def hang(node):
    job = node.submit("hang", 60, ["--progress-timeout", "20s"])
    expect(node.end(job, "completed", 90)["attempt"] == 2, "the job did not have two attempts")
    expect(not node.faults(), f"the GPU is out of service: {node.faults()}")
    return "the second attempt completed"


def detached(node):
    job = node.submit("detach")
    node.end(job, "completed")
    expect(not Path(f"/proc/{node.facts(job)['pid']}").exists(), "the detached process is still running")
    node.until("an empty GPU", lambda: node.driver.used_mib() < 0.04 * node.gpus[0][2], 10)
    return "it ended with its job"


def stranger(node):
    needs_process_ids(node, node.submit("hold", 5))
    node.clear()
    node.spawn("stranger", *node.work, "hold", 5)
    node.until("the process outside Rowen", node.driver.pids)
    # The agent checks a GPU after each task.
    node.run("submit", "--gpus", len(node.gpus), "--", "true")
    [fault] = node.until("a report of the process", node.faults)
    expect("still used by" in fault and "still used by" in node.run("status", good=None), f"the fault is {fault!r}")
    return fault


def share(node):
    modest = node.submit("hold", 25, ["--gpu-milli", 250])
    needs_process_ids(node, modest)
    pid = node.facts(modest)["pid"]
    greedy = node.submit("hold", 50, ["--gpu-milli", 250])

    def has_ended():
        why = node.json("node", "show", "n1").get("unlimited", "").partition("shares: ")[2]
        if why and "namespace" in why:
            raise CannotRun(why)
        return node.job(greedy)["state"] == "failed"

    node.until("the end of the job that exceeds its share", has_ended)
    reason = node.job(greedy)["reason"]
    expect("but its share of" in reason, f"it failed for another reason: {reason}")
    expect(node.job(modest)["state"] == "running" and Path(f"/proc/{pid}").exists(), "its neighbor has stopped")
    return reason


def idle_limit(node):
    node.run("queue", "set", "strict", "--idle-stop", "10s")
    job = node.submit("hold", 5, ["--queue", "strict"])
    reason = node.end(job, "cancelled", 150)["reason"]
    expect("idle" in reason and "have been idle" in node.log(job), f"no warning, or another reason: {reason}")
    return reason


def agent_restart(node):
    job = node.submit("busy", 10)
    pid = node.facts(job)["pid"]
    node.kill("agent")
    node.start_agent()
    time.sleep(13)  # Without the new agent, the task would end at the heartbeat timeout.
    shown = node.job(job)
    expect((shown["state"], shown["attempt"], Path(f"/proc/{pid}").exists()) == ("running", 1, True), f"the job is {shown['reason']}")
    return "the job kept its process"


CHECKS = [discovery, usage, no_gpus, torchrun, handover, assertion, illegal_address, out_of_memory, hang, detached]
# After a fault, a GPU stays out of service for a minute, so `stranger` is last.
CHECKS = {check.__name__: check for check in [*CHECKS, share, agent_restart, idle_limit, stranger]}


def run_check(node, check):
    began = time.monotonic()
    try:
        try:
            node.clear()
            expect(time.monotonic() < node.deadline, "the time has run out")
        except Failed as error:
            raise CannotRun(error) from None
        result, message = "passed", check(node)
    except CannotRun as error:
        result, message = "could not run", str(error)
    except Exception as error:
        result, message = "failed", f"{type(error).__name__}: {error}"
    print(f"{result:14} {check.__name__:16} {time.monotonic() - began:4.0f} s  {message}", flush=True)
    return {"result": result, "message": message, "seconds": round(time.monotonic() - began, 1)}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("checks", nargs="*", metavar="CHECK", help=f"one of {', '.join(CHECKS)} [default: all]")
    parser.add_argument("--report", type=Path, default="gpu-report.json", help="file for the results [default: %(default)s]")
    parser.add_argument("--stand-in", metavar="LIBRARY", help="rehearse with the NVML stand-in instead of a GPU")
    options = parser.parse_args()
    if set(options.checks) - set(CHECKS):
        parser.error(f"the checks are {', '.join(CHECKS)}")
    if not options.stand_in and not (shutil.which("nvidia-smi") and importlib.util.find_spec("torch")):
        return print(f"!!! SKIPPED gpu: nvidia-smi or PyTorch for {sys.executable} is missing; NOTHING ran on a GPU")
    os.umask(0o022)
    with tempfile.TemporaryDirectory(prefix="rowen-gpu.") as name:
        directory = Path(name)
        directory.chmod(0o755)
        driver = StandIn(directory, options.stand_in) if options.stand_in else Smi()
        if driver.pids():
            sys.exit(f"error: other processes use the GPUs: {sorted(driver.pids())}")
        node = Node(directory, driver, time.monotonic() + LIMIT_S)
        report = {"rowen": node.run("--version"), "driver": driver.version(), "gpus": node.gpus, "checks": {}}
        try:
            node.start()
            for name in options.checks or CHECKS:
                report["checks"][name] = run_check(node, CHECKS[name])
            node.clear(in_service=False)
        finally:
            node.stop()
            report["logs"] = {log.stem: log.read_text().splitlines()[-200:] for log in directory.glob("*.log")}
            options.report.write_text(json.dumps(report, indent=1))
            print(f"The report is in {options.report}.")
    results = {check["result"] for check in report["checks"].values()}
    return 1 if "failed" in results else 3 * ("could not run" in results and driver.is_real)


sys.exit(main())
