"""reportseff, and Rowen's own accounting commands, on jobs whose usage is known. run.sh calls this."""

import os
import pathlib
import re
import subprocess
import sys

import harness
import slurm

from dev.testbed import wait

CONSUME = f"{sys.executable} -S {slurm.PROGRAMS / 'consume.py'}"
INTERPRETER_MIB = 25  # The most that Python itself adds.


def submit(script: str, *options: str) -> str:
    return slurm.run("sbatch", "--parsable", "--gres=gpu:1", "--mem=500M", "-t", "10", *options, "--wrap", script).strip()


def rows(*command: str, fields: str) -> dict[str, dict[str, str]]:
    """Returns the rows of `sacct` or `sstat` by the name of their step, which is empty for the job."""
    lines = slurm.run(*command, "-nP", "-o", f"JobID,{fields}").splitlines()
    cells = [line.split("|") for line in lines]
    return {row[0].partition(".")[2]: dict(zip(fields.split(","), row[1:], strict=True)) for row in cells}


def seconds(text: str) -> float:
    return sum(float(part) * 60**power for power, part in enumerate(reversed(text.split(":"))))


def has_memory(text: str, mib: int) -> bool:
    return text.endswith("K") and mib <= int(text[:-1]) / 1024 < mib + INTERPRETER_MIB


def finished_job() -> None:
    job = submit(f"{CONSUME} 60 0.3; srun -n 2 {CONSUME} 100 1; srun -N 1 -n 1 {CONSUME} 30 0", "-N", "2")
    slurm.completed_output(job)
    steps = rows("sacct", "-j", job, fields="MaxRSS,AveRSS,MaxRSSTask,MaxRSSNode,TotalCPU,UserCPU,SystemCPU,Elapsed")
    first = steps["0"]
    nodes = slurm.run("scontrol", "show", "hostnames", slurm.field(job, "NodeList")).split()
    assert has_memory(first["MaxRSS"], 200) and has_memory(first["AveRSS"], 150), steps
    assert (first["MaxRSSTask"], first["MaxRSSNode"]) == ("1", nodes[1]), steps
    assert has_memory(steps["1"]["MaxRSS"], 30), steps
    # The script also runs `srun`, whose size depends on the build.
    assert 60 <= int(steps["batch"]["MaxRSS"][:-1]) / 1024 < 200, steps
    cpu = {name: seconds(step["TotalCPU"]) for name, step in steps.items()}
    assert 1.99 <= cpu["0"] < 2.6 and cpu["1"] < 1 and 0.29 <= cpu["batch"] < 1.9, steps
    assert cpu[""] >= cpu["batch"] + cpu["0"] + cpu["1"] - 0.05, steps
    assert abs(seconds(first["UserCPU"]) + seconds(first["SystemCPU"]) - cpu["0"]) < 0.002, steps

    seff = slurm.run("seff", job)
    found = re.search(r"Memory Efficiency: ([\d.]+)% of 1000.00 MB", seff)
    assert found and 30 <= float(found[1]) < 35 and "State: COMPLETED (exit code 0)" in seff, seff

    # reportseff multiplies the largest task by the number of tasks, and drops fractions of a second.
    expect_cpu = 100 * int(cpu[""]) / int(slurm.field(job, "AllocCPUS")) / seconds(steps[""]["Elapsed"])
    for selection in [job], ["--user", slurm.field(job, "User")], [f"slurm-{job}.out"]:
        report = slurm.run("reportseff", "--parsable", "--format", "JobID,JobIDRaw,State,CPUEff,MemEff,Energy", *selection)
        row = next(row for row in (line.split("|") for line in report.splitlines()) if row[1] == job)
        assert row[2] == "COMPLETED" and abs(float(row[3]) - expect_cpu) < 0.1 and 40 <= float(row[4]) < 45, report
    assert "COMPLETED" in slurm.run("reportseff", job)


def running_and_canceled_job() -> None:
    job = submit(f"srun -n 2 sh -c '{CONSUME} 40 1 never & {CONSUME} 40 0 never'", "-N", "2")

    def measured() -> bool:
        step = rows("sstat", "-j", job, fields="MaxRSS,MinCPU").get("0")
        return step is not None and step["MinCPU"] == "00:00:01" and int(step["MaxRSS"][:-1]) >= 160 << 10
    wait("sstat to add up the processes of each task", measured, slurm.LIMIT_S)
    inside = rows("srun", "--jobid", job, "--overlap", "-N1", "-n1", "sstat", "-a", "-j", job, fields="MaxRSS")
    assert inside["batch"]["MaxRSS"] and inside["0"]["MaxRSS"], inside

    slurm.run("scancel", job)
    wait("the job to end", lambda: slurm.field(job, "End") != "Unknown", slurm.LIMIT_S)
    steps = rows("sacct", "-j", job, fields="MaxRSS,TotalCPU,State,ExitCode")
    step = steps["0"]
    assert step["State"] == "CANCELLED" and steps["batch"]["ExitCode"] == "0:15", steps
    assert 160 << 10 <= int(step["MaxRSS"][:-1]) < 220 << 10 and 2 <= seconds(step["TotalCPU"]) < 4, step


def priorities_and_utilization() -> None:
    finished = submit("sleep 2")
    slurm.completed_output(finished)
    node = slurm.field(finished, "NodeList")
    report = slurm.run("sreport", "-nP", "-T", "gres/gpu", "-t", "seconds", "cluster", "utilization", "end=now")
    allocated, down, _, idle, _, reported = map(int, report.split("|")[2:])
    assert allocated >= 2 and idle > 0 and abs(allocated + down + idle - reported) <= 2, report

    blocker = submit("sleep 600", "--gres=gpu:8", "-w", node)
    wait("the node to be full", lambda: slurm.field(blocker, "State") == "RUNNING", slurm.LIMIT_S)
    low, usual, held = (submit("true", "-w", node, option) for option in ("--nice=1000", "--nice=0", "--hold"))
    listed = slurm.run("sprio", "-h", "-j", f"{low},{usual},{held}", "-S", "-y", "-o", "%i %Y %N")
    slurm.run("scancel", low, usual, held, blocker)
    assert listed.splitlines() == [f"{usual} 50 0", f"{low} 40 1000"], listed


def programs_of_a_site() -> None:
    own, of_slurm = pathlib.Path("own").absolute(), pathlib.Path("of-slurm").absolute()
    for file in own / "seff", of_slurm / "sbatch", of_slurm / "sdiag":
        file.parent.mkdir(exist_ok=True)
        file.write_text(f'#!/bin/sh\necho {file.parent.name} "$@"\n')
        file.chmod(0o755)
    command = ["sbatch", "--parsable", "--wrap", "seff 1 2; sdiag; echo $?"]
    job = subprocess.check_output(command, text=True, env=os.environ | {"PATH": f"{os.environ['PATH']}:{of_slurm}:{own}"})
    lines = slurm.completed_output(job.strip()).splitlines()
    assert lines[0] == "own 1 2" and "use `rowen status`" in lines[1] and lines[2] == "1", lines

    harness.rowen("slurm", "install", own)
    assert (own / "sstat").is_symlink() and not (own / "seff").is_symlink()
    harness.rowen("slurm", "install", "--force", own)
    assert (own / "seff").is_symlink() and "echo own" in (own / "seff.before-rowen").read_text()


sys.exit(harness.run_cases("slurm-reportseff", [
    ("sacct, seff and reportseff show the usage of each step", finished_job),
    ("sstat shows a running step, whose figures survive scancel", running_and_canceled_job),
    ("sreport adds up, and sprio lists the jobs that are ready", priorities_and_utilization),
    ("the extra commands shadow Slurm's, but not a site's own programs", programs_of_a_site),
]))
