#!/usr/bin/env python3
"""Runs each scenario on real Slurm with accounting twice: without guests, and with guests on all nodes.

Usage: guest_twin.py [--default-timers] [SCENARIO]...

With guests, an event may be later by at most the grace time, one poll and two backfill intervals, plus one requeue for a
heterogeneous job. The guests' engines ignore SIGTERM. ROWEN and NVML are as in guests.py.
"""

import sys
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2]))
from running import machines
from running.guest_site import GRACE_S, Site

from dev import testbed

HAS_DEFAULTS = "--default-timers" in sys.argv
POLL_S, INTERVAL_S, REQUEUE_S = (30, 30, 121) if HAS_DEFAULTS else (2, 3, 16)
ALLOWED_S = GRACE_S + POLL_S + 2 * INTERVAL_S
DEFAULT_TIMERS = "SchedulerParameters=bf_interval=30\nAuthInfo=cred_expire=120\n"


def submit(site, options, user="daemon"):
    """The user daemon is in the guests' account."""
    words = ["setpriv", f"--reuid={user}", "--regid=daemon", "--clear-groups", "sbatch", "--parsable", "-D/", "-o/dev/null", "-t10"]
    return testbed.output(*words, *options.split(), "--wrap=sleep 600", env=site.slurm.env).strip()


def started(site, job, count=1):
    rows = lambda: site.slurm.output("squeue", "-h", "-t", "R", "-p", "gpu", "-j", job, "-o", "%i").split()
    return lambda: len(rows()) >= count


def empty(site, node):
    return lambda: not site.slurm.output("squeue", "-h", "-w", node).strip()


def ordinary(site):
    return [started(site, submit(site, options)) for options in ("-N3 --gres=gpu:8", "--gres=gpu:1")]


def heterogeneous(site):
    return [started(site, submit(site, "-N1 --gres=gpu:1 : -t10 -N2 --gres=gpu:8"), 2)]


def array(site):
    job = submit(site, "--array=1-4 --gres=gpu:8", "bin")
    return [started(site, job, count) for count in (1, 4)]


def gpu_limit(site):
    site.slurm.output("sacctmgr", "-i", "modify", "account", "lab", "set", "GrpTRES=gres/gpu=16")
    return [started(site, submit(site, "-N2 --gres=gpu:8"))]


def job_limit(site):
    site.slurm.output("sacctmgr", "-i", "modify", "qos", "normal", "set", "GrpJobs=3")
    return [started(site, submit(site, "--array=1-3 --gres=gpu:1", "bin"), 3)]


def drain(site):
    site.slurm.output("scontrol", "update", "NodeName=n1", "State=DRAIN", "Reason=repair")
    return [empty(site, "n1")]


def reservation(site):
    settings = "ReservationName=class StartTime=now+5 Duration=30 Nodes=n[1-2] Users=bin Flags=IGNORE_JOBS"
    site.slurm.output("scontrol", "create", "reservation", *settings.split())
    return [started(site, submit(site, "--reservation=class -w n1 --gres=gpu:8", "bin")), empty(site, "n2")]


def bystanders(site):
    """These jobs wait for something else, so `measure` checks that every guest stays."""
    site.slurm.output("sacctmgr", "-i", "modify", "user", "bin", "set", "MaxJobs=0")
    held = submit(site, "--hold --gres=gpu:8")
    for options, user in ((f"-d afterok:{held}", "daemon"), ("--begin=now+1hour", "daemon"), ("", "bin")):
        submit(site, f"{options} --gres=gpu:8", user)
    end = time.monotonic() + 3 * POLL_S + INTERVAL_S
    return [lambda: time.monotonic() > end]


def reset(site):
    site.slurm.output("scancel", "--partition=gpu")
    for words in ("account lab set GrpTRES=gres/gpu=-1", "qos normal set GrpJobs=-1", "user bin set MaxJobs=-1"):
        site.slurm.run("sacctmgr", "-i", "modify", *words.split())
    site.until("the jobs have ended", lambda: not site.slurm.output("squeue", "-h", "-p", "gpu").strip())
    site.slurm.run("scontrol", "update", "NodeName=n1", "State=RESUME")
    site.slurm.run("scontrol", "delete", "ReservationName=class")


def measure(site, scenario, limit_s):
    """Returns the seconds until each event, which are infinite after `limit_s`."""
    guests, begin = site.guest_jobs("RUNNING"), time.monotonic()
    events = scenario(site)
    times = [float("inf")] * len(events)
    while max(times) > limit_s > time.monotonic() - begin:
        times = [min(took_s, time.monotonic() - begin) if event() else took_s for took_s, event in zip(times, events, strict=True)]
        time.sleep(0.2)
    assert scenario is not bystanders or site.guest_jobs("RUNNING") == guests
    return times


def guests_usage(site):
    """Every other association's usage is that of the scenarios' own jobs."""
    rows = site.slurm.output("sshare", "-nP", "--users=nobody", "--format=User,RawUsage").split()
    return sum(int(row.split("|")[1]) for row in rows if row.startswith("nobody|"))


def main():
    scenarios = [ordinary, heterogeneous, array, gpu_limit, job_limit, drain, reservation, bystanders]
    scenarios = [one for one in scenarios if one.__name__ in sys.argv] or scenarios
    testbed.require_namespaces()
    machines.install()
    machines.isolate()
    site = Site(accounting=True)
    site.log_in("twin")
    site.configure("PartitionName=gpu Nodes=n[1-4] Default=YES")
    lines = site.shell("rowen guest --check", good=(1,)).replace("PartitionName=gpu", "PartitionName=gpu Nodes=n[1-4] Default=YES")
    site.configure(DEFAULT_TIMERS * HAS_DEFAULTS + lines)
    site.start(*([] if HAS_DEFAULTS else [f"--poll={POLL_S}s"]))
    without, failures = {}, []
    for scenario in scenarios:
        without[scenario] = measure(site, scenario, 300)
        assert max(without[scenario]) < 300, f"{scenario.__name__} does not work without guests"
        reset(site)
    site.deploy(6, command="rowen sim engine --host 0.0.0.0 & trap '' TERM; exec sleep 9999")
    for scenario in scenarios:
        site.until("guests serve on all nodes", lambda: len(site.serving()) == len(site.guest_jobs("RUNNING")) == 4, 300)
        allowed_s = ALLOWED_S + REQUEUE_S * (scenario is heterogeneous)
        times = measure(site, scenario, max(without[scenario]) + 2 * allowed_s)
        later_s = max(took_s - before_s for took_s, before_s in zip(times, without[scenario], strict=True))
        failures += [scenario.__name__] * (later_s > allowed_s)
        print(f"{scenario.__name__}: {later_s:.1f} s later, of {allowed_s} s", flush=True)
        time.sleep(POLL_S + 1)  # The feeder sees the start at its next poll.
        reset(site)
    status = site.rowen("guest status")
    waits = status.get("slurm_waits")
    # A guest that was killed cannot report its exit, which then counts as the whole grace time.
    failures += ["drained guests"] * (status["losses"] > 0 or status["longest_delay_ms"] >= GRACE_S * 1_000)
    site.stop()
    print(f"fair-share usage of guests: {guests_usage(site)}; reported waits: {waits}")
    failures += ["fair share"] * (guests_usage(site) > 0)
    failures += ["reported waits"] * (ordinary in scenarios and not (waits and waits["jobs"] >= 2 and waits["longest_ms"] >= 5_000))
    if failures:
        print((site.home / "feeder.log").read_text()[-3000:])
        sys.exit(f"FAILED: {', '.join(failures)}")


if __name__ == "__main__":
    main()
