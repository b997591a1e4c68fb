#!/usr/bin/env python3
"""Tests `rowen guest` beside Debian's Slurm, as an unprivileged user. Usage: guests.py [SCENARIO]...

ROWEN names the binary, and NVML the stand-in from `cargo build -p rowen-agent --examples`.
"""

import json
import re
import statistics
import sys
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from http.client import HTTPException
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path += [str(ROOT), str(ROOT / "dev/benches/serving")]
import install
from running import machines
from running.guest_site import AS_NOBODY, GRACE_S, KILL_WAIT_S, PREEMPTION, Site

from dev import testbed

# Lists the live processes of the guests' user on the node where it runs.
LEFTOVERS = "pgrep -a -u nobody -r R,S,D,T --ns $$ --nslist uts"

METRICS = "--gateway-arg=--metrics-listen=127.0.0.1:9464"


def stream(site, model, tokens):
    """Returns the text and the usage of a complete stream."""
    key = (site.home / "rowen-guest/trial.key").read_text().strip()
    body = {"model": model, "prompt": "Once upon a time", "max_tokens": tokens, "temperature": 0, "ignore_eos": True,
            "stream": True, "stream_options": {"include_usage": True}}
    request = urllib.request.Request("http://127.0.0.1:8080/v1/completions", json.dumps(body).encode(),
                                     {"Authorization": f"Bearer {key}", "Content-Type": "application/json"})
    with urllib.request.urlopen(request, timeout=120) as answer:
        *events, end = [line[6:].strip() for line in answer if line.startswith(b"data: ")]
    assert end == b"[DONE]", end
    events = [json.loads(event) for event in events]
    assert events[-1]["usage"]["completion_tokens"] == tokens, events[-1]
    return "".join(choice["text"] for event in events for choice in event["choices"]), events[-1]["usage"]


def continuations():
    metrics = urllib.request.urlopen("http://127.0.0.1:9464/metrics").read().decode()
    return sum(map(int, re.findall(r"(?m)^rowen_gateway_continuations_total\S* (\d+)", metrics)))


def console(site, page):
    tls = '--insecure --cert "$ROWEN_TLS/tls.crt" --key "$ROWEN_TLS/tls.key"'
    return site.shell(f". rowen-guest/env; curl -fsS {tls} https://$ROWEN_ADDR/console/{page}")


def processes(node):
    daemon = testbed.output("pgrep", "-of", f"slurmd -D -N {node}")
    return [line.split()[0] for line in testbed.output(*LEFTOVERS.replace("$$", daemon).split(), good=None).splitlines()]


def preempt(site, guest):
    """Returns the seconds from Slurm's signal until the guest's last process has exited."""
    node, out = guest["name"].removeprefix("guest-"), site.root / f"after-{guest['job']}"
    pids = processes(node)
    assert len(pids) >= 5, "srun, the agent, a guard, a shim and an engine"
    site.slurm.output("sbatch", "--exclusive", "-w", node, "-o", str(out), "--wrap", f"{LEFTOVERS}; echo started")
    testbed.wait("the guest exits", lambda: not any(Path("/proc", pid).exists() for pid in pids), 60, 0.02)
    exited = time.time()
    log = next(site.root.glob(f"{node}/tmp/*/logs/{guest['job']}.log")).read_text()
    site.until("the site's job starts", lambda: out.exists() and "started" in out.read_text())
    assert out.read_text() == "started\n", out.read_text()
    return exited - datetime.fromisoformat(re.search(r"(?m)^(\S+) .*received a signal", log)[1]).timestamp()


def partition(site):
    """The printed lines are all that a site without preemption needs."""
    site.configure("PartitionName=gpu Nodes=n[1-4] Default=YES")
    lines = site.shell("rowen guest --check", good=(1,))
    assert "PartitionName=gpu PreemptMode=OFF" in lines, lines
    site.configure(lines.replace("PartitionName=gpu", "PartitionName=gpu Nodes=n[1-4] Default=YES"))
    site.start("--poll=1s")
    site.deploy(1)
    took_s = preempt(site, site.until("a guest serves", site.serving)[0])
    site.until("the console counts the preemption", lambda: re.search(r"Preemptions</dt><dd>1<", console(site, "")))
    assert "Absent guest" in console(site, "fleet") and 'class="cross"' not in console(site, "fleet")
    site.stop()
    site.configure(PREEMPTION)
    return f"a guest without requests exited after {took_s:.1f} s"


def tutorial(site):
    """Runs the commands of the tutorial with llama.cpp, and then preempts a stream."""
    llama = install.install()
    (site.root / "bin/llama-server").symlink_to(llama.server)
    page = (ROOT / "docs/getting-started/guest-mode.md").read_text()
    spec = re.search(r"(?s)```yaml\n(.*?)```", page)[1].replace("/shared/models/model.gguf", str(llama.model))
    (site.home / "model.yaml").write_text(spec + "env: {LLAMA_ARG_THREADS: '1', OMP_NUM_THREADS: '1'}\n")
    blocks = re.findall(r"(?s)```sh\n(.*?)```", page.partition("## Serve a model")[2].partition("\n## ")[0])
    first, *others = "".join(blocks).replace("\\\n", "").splitlines()
    assert len(others) <= 4
    site.start(*first.split()[2:], METRICS)
    assert site.shell("\n".join(others)).endswith("data: [DONE]")
    site.rowen("filler deploy model.yaml --set resources.gpus=8 --set instances.min=2 --set instances.max=2")
    is_updated = lambda: [len(one["gpus"]) for one in site.rowen("filler show chat")["instances"]] == [8, 8]
    site.until("two guests serve", lambda: is_updated() and len(site.serving()) == 2, 300)
    time.sleep(2)  # The gateway probes a new instance first.
    with ThreadPoolExecutor() as pool:
        answers = [pool.submit(stream, site, "chat", 200) for _ in range(5)]
        preempt(site, site.serving()[0])
        assert all(answer.result() for answer in answers) and continuations() > 0
    site.stop()


def preemptions(site):
    """Preempts two of four guests at a time under load. The last 30 preemptions have no grace time."""
    site.start("--poll=1s", METRICS)
    site.deploy(4)
    site.until("guests serve", lambda: len(site.serving()) == 4)
    answers, times, done = [stream(site, "sim", 200)], {GRACE_S: [], 0: []}, threading.Event()

    def client():
        while not done.is_set():
            answers.append(stream(site, "sim", 200))

    with ThreadPoolExecutor(20) as pool:
        clients = [pool.submit(client) for _ in range(12)]
        try:
            for grace_s in [GRACE_S] * 35 + [0] * 15:
                site.slurm.output("scontrol", "update", "PartitionName=guest", f"GraceTime={grace_s}")
                site.until("the guests return", lambda: len(site.serving()) == 4)
                oldest = sorted(site.serving(), key=lambda node: int(node["job"]))[:2]
                times[grace_s] += pool.map(lambda guest: preempt(site, guest), oldest)
                assert not any(one.done() for one in clients), [one.result() for one in clients if one.done()]
        finally:
            done.set()
        assert not any(one.result() for one in clients)
    site.slurm.output("scontrol", "update", "PartitionName=guest", f"GraceTime={GRACE_S}")
    assert len({text for text, _ in answers}) == 1 and continuations() >= 50
    assert max(times[GRACE_S]) < GRACE_S and max(times[0]) < KILL_WAIT_S, times
    micros = sum(usage["prompt_tokens"] + 3 * usage["completion_tokens"] for _, usage in answers)
    site.until("the invoice is exact", lambda: site.rowen("invoice --tenant trial")["total_micros"] == micros, 10)
    status = site.rowen("guest status")
    assert (status["preemptions"], status["losses"], status["earned_micros"]) == (100, 0, micros), status
    assert not site.rowen("status")["problems"]
    result = [f"{len(answers)} streams, {continuations()} continuations, reported mean {status['mean_delay_ms']} ms"]
    result += [f"GraceTime={s}: median {statistics.median(of):.2f} s, max {max(of):.2f} s" for s, of in times.items()]
    site.stop()
    return "; ".join(result)


def part_of_a_node(site):
    """Slurm assigns two of eight GPUs, and others at the next visit. The cache outlasts the visit."""
    site.start("--poll=1s", "--gpus=2", "--max-jobs=1", "--", "-w", "n1")
    (site.home / "weights").write_text("cached")
    command = 'echo $CUDA_VISIBLE_DEVICES $(cat $ROWEN_CACHE/weights) >>"$HOME/used"; exec rowen sim engine --host 0.0.0.0'
    for taken in (3, 5):
        blocker = site.slurm.output("sbatch", "--parsable", "-w", "n1", f"--gres=gpu:{taken}", "--wrap", "sleep 600")
        site.until("the site's job runs", lambda: "gpu" in site.slurm.output("squeue", "-h", "-t", "R", "-o", "%P"))
        resources = {"gpus": 1, "cpus": 2, "memory": "1500MiB"}
        site.deploy(8, resources=resources, command=command, cache={"from": f"{site.home}/weights"})
        site.until("two instances serve", lambda: [node["ready"] for node in site.serving()] == [2])
        node, own = site.rowen("node show guest-n1"), [f"GPU-{taken}", f"GPU-{taken + 1}"]
        assert (node["cpus"], node["memory_mib"], [gpu["hardware"]["uuid"] for gpu in node["gpus"]]) == (4, 3000, own), node
        assert sorted((site.home / "used").read_text().splitlines()) == [f"{uuid} cached" for uuid in own]
        (site.home / "used").unlink()
        (site.home / "weights").chmod(0o600)  # The guest can no longer read the source.
        site.rowen("filler drain sim")
        site.slurm.output("scancel", blocker.strip(), *site.guest_jobs())
        site.until("the node is idle", lambda: not site.slurm.output("squeue", "-h").strip())
    site.stop()


def lifecycle(site):
    """Covers SIGKILL, falling demand, a restarted feeder, credentials and the cleanup."""
    site.start("--poll=1s", "--agent-arg=--idle=3s")
    other = site.shell("/usr/bin/sbatch --parsable -p guest --hold --wrap true")
    site.deploy(6, command="setsid sleep 999 & exec rowen sim engine --host 0.0.0.0")
    site.until("four guests serve, and none waits", lambda: (len(site.serving()), len(site.guest_jobs())) == (4, 4))
    token, job = (site.home / "rowen-guest/jobs/token").read_text().strip(), site.guest_jobs()[0]
    assert token not in site.slurm.output("scontrol", "write", "batch_script", job, "-") + testbed.output("ps", "axeww")
    pids = processes("n2")
    testbed.run("pkill", "-KILL", "--ns", pids[0], "--nslist", "uts", "-f", r"^\S*rowen agent")
    testbed.wait("the tasks die with their agent", lambda: not set(pids) & set(processes("n2")), 2, 0.05)
    site.until("the node returns", lambda: site.rowen("guest status")["losses"] == 1 and len(site.serving()) == 4)
    site.feeder.kill()
    testbed.wait("its servers exit", lambda: not testbed.output("pgrep", "-f", "rowen (serve|gateway)", good=None), 60)
    site.start("--poll=1s", "--agent-arg=--idle=3s")
    site.until("the guests reconnect", lambda: len(site.serving()) == 4)
    site.rowen("filler scale sim 1 --min 1")
    site.until("the other jobs are released", lambda: len(site.guest_jobs()) == 1)
    assert not site.rowen("status")["problems"]
    site.stop()
    testbed.wait("nothing is left", lambda: not testbed.output("pgrep", "-u", "nobody", good=None), 10)
    assert site.slurm.output("squeue", "-h", "-t", "PD,R", "-o", "%i").split() == [other]
    site.slurm.output("scancel", other)


def early_exits(site):
    site.start("--poll=1s", "--node-dir=/proc/none")
    site.deploy(1)
    site.until("a problem names the cause", lambda: "cannot create /proc/none" in str(site.rowen("status")["problems"]))
    time.sleep(10)
    assert (site.home / "feeder.log").read_text().count("submitted guest job") == 3
    site.stop()


def interference(site):
    """The site purges the shared directory, and moves a job to a partition without preemption."""
    site.start("--poll=1s", "--", "--hold")
    site.shell("rm -r rowen-guest/jobs")
    site.deploy(1)
    moved = site.until("a job is pending", site.guest_jobs)[0]
    site.slurm.output("scontrol", "update", f"job={moved}", "partition=gpu")
    site.slurm.output("scontrol", "release", moved)
    site.until("the job fails", lambda: "moved this job to partition gpu" in (site.home / "feeder.log").read_text())
    site.slurm.output("scontrol", "release", *site.until("the next job is pending", site.guest_jobs))
    site.until("a guest serves", site.serving)
    assert site.slurm.output("squeue", "-h", "-t", "R", "-o", "%l").split() == ["4:00:00"]
    site.stop()
    site.shell("rowen guest -- --export=NONE", good=(1,), timeout_s=30)


def maintenance(site):
    """Drains a guest, and restores a backup that lists a guest."""
    site.start("--poll=1s")
    site.deploy(1)
    first = site.until("a guest serves", site.serving)[0]["name"]
    site.rowen(f"node drain {first}")
    site.until("the instance has moved", lambda: [node["name"] for node in site.serving()] != [first], 40)
    assert site.serving()
    site.rowen("buyer set trial --credit 7")
    site.shell(". rowen-guest/env; echo a long passphrase >phrase; rowen cluster backup saved --passphrase-file phrase")
    site.stop()
    site.shell("rm -r rowen-guest; rowen cluster restore saved --dir rowen-guest/replica --listen 0.0.0.0:7077 "
               "--advertise login:7077 --passphrase-file phrase --yes")
    site.start("--poll=1s", "--gateway-arg=--store=elsewhere")
    assert [buyer["credit_micros"] for buyer in site.rowen("buyer list")["buyers"]] == [7_000_000]
    site.rowen(f"node undrain {first}")
    site.rowen("filler scale sim 4")
    site.until("all nodes serve", lambda: len(site.serving()) == 4, 60)
    site.stop()


def time_limit(site):
    """The next guest is ready before the first one reaches its limit."""
    site.start("--poll=1s", "--time=1m")
    site.deploy(1, notice="2s", withdraw="1s")
    first = site.until("a guest serves", site.serving)[0]["job"]
    while first in site.guest_jobs():
        assert site.serving() and stream(site, "sim", 5)
    assert first in site.guest_jobs("COMPLETED,COMPLETING") and site.rowen("guest status")["preemptions"] == 0
    site.stop()


def restart(site):
    """A new binary and a new flag take effect under load. A client repeats a failed stream once, without a pause."""
    site.start("--poll=1s", "--gateway-arg=--shutdown-timeout=2s")
    site.deploy(2)
    site.until("guests serve", lambda: len(site.serving()) == 2)
    jobs, done, repeats = site.guest_jobs(), threading.Event(), []

    def client(tokens):
        while not done.is_set():
            try:
                stream(site, "sim", tokens)
            except (OSError, AssertionError, ValueError, HTTPException) as error:
                repeats.append(error)
                stream(site, "sim", tokens)

    with ThreadPoolExecutor(8) as pool:
        clients = [pool.submit(client, tokens) for tokens in (2, 2, 20, 20, 80, 80, 100, 100)]
        try:
            time.sleep(2)
            testbed.run("install", site.root / "bin/rowen", site.root / "bin/new")
            (site.root / "bin/new").rename(site.root / "bin/rowen")
            for flags in ("--agent-arg=--cache-size=lots", "--advertise=login", "-- --acount=lab", "--shared-dir=/proc/none",
                          "--gateway-arg=--https-cert=none --gateway-arg=--https-key=none"):
                site.shell(f"rowen guest --restart {flags}", good=(1,))
                assert stream(site, "sim", 2)
                time.sleep(6)  # A repeated stream must end before the next restart.
            site.shell("rowen guest --restart --poll=2s")
            time.sleep(3)
        finally:
            done.set()
        assert not any(one.result() for one in clients) and repeats
    assert Path(f"/proc/{site.feeder.pid}/exe").samefile(site.root / "bin/rowen")
    assert "--poll=2s" in Path(f"/proc/{site.feeder.pid}/cmdline").read_text()
    site.shell("rowen guest stop --keep-guests")
    assert site.feeder.wait(5) == 0
    site.controller.terminate()
    site.controller.wait()
    site.start("--poll=1s")
    assert stream(site, "sim", 5), "the cluster serves while slurmctld is down"
    site.configure(PREEMPTION)
    assert site.guest_jobs() == jobs and site.rowen("guest status")["visits"] == 2
    site.shell("rowen guest stop")
    assert site.feeder.wait(5) == 0 and not site.guest_jobs()
    assert "canceling the guest jobs" in (site.home / "rowen-guest/feeder.log").read_text()
    return f"{len(repeats)} streams were repeated"


def other_host(site):
    """The second login node has its own locks, as with Lustre's localflock."""
    site.start("--poll=1s")
    site.deploy(1)
    first = site.until("a guest serves", site.serving)[0]["job"]
    script = "hostname n4; cp -p rowen-guest/feeder lock; mount --bind lock rowen-guest/feeder; exec \"$@\" rowen guest"
    second = ["unshare", "--uts", "--mount", "sh", "-ec", script, "sh", *AS_NOBODY]
    refused = testbed.run(*second, env=site.env, cwd=site.home, good=(1,))
    assert "on login is using" in refused.stderr, refused.stderr
    site.feeder.kill()
    testbed.wait("its servers exit", lambda: not testbed.output("pgrep", "-f", "rowen (serve|gateway)", good=None), 60)
    site.feeder = testbed.spawn(*second, log=site.home / "second.log", env=site.env, cwd=site.home)
    site.until("the second feeder has started", lambda: "submitting" in (site.home / "second.log").read_text())
    site.until("a new guest serves", lambda: [node for node in site.serving() if node["job"] != first])
    assert "n4:7077" in json.dumps(site.rowen("cluster status")) and "login" not in json.dumps(site.rowen("cluster status"))
    assert stream(site, "sim", 5)
    site.stop()


def frozen_directory(site):
    """A preempted guest exits while the shared directory accepts no writes."""
    image, shared = site.home / "image", site.home / "shared"
    testbed.run("sh", "-ec", 'mkdir "$1"; mkfs.ext4 -q "$0" 16M; mount -o loop "$0" "$1"; chown nobody "$1"', image, shared)
    site.start("--poll=1s", "--shared-dir=shared")
    site.deploy(1)
    guest = site.until("a guest serves", site.serving)[0]
    testbed.run("fsfreeze", "--freeze", shared)
    try:
        assert preempt(site, guest) < KILL_WAIT_S
    finally:
        testbed.run("fsfreeze", "--unfreeze", shared)
    site.stop()


def tls_endpoint(site):
    """Runs the reference's commands for serving other machines."""
    page = (ROOT / "docs/reference/guests.md").read_text().partition("## Serve other machines")[2]
    certificate, start, call = (block.replace("\\\n", "") for block in re.findall(r"(?s)```sh\n(.*?)```", page)[:3])
    site.shell(certificate)
    site.start(*start.split()[2:])
    site.deploy(1)
    site.until("the gateway lists the model", lambda: "sim" in site.shell(call), 10)
    assert site.shell('. rowen-guest/env; curl -so /dev/null -w "%{http_code}" --cacert cert.pem "$ROWEN_GATEWAY/metrics"') != "200"
    site.stop()


def removal(site):
    """One node is drained during the first attempt."""
    site.shell("mkdir -p rowen-guest project/jobs; echo mine | tee rowen-guest/notes project/jobs/job.sh weights")
    assert "already contains jobs" in site.shell("rowen guest --dir project 2>&1", good=(1,))
    site.start("--poll=1s")
    site.deploy(2, cache={"from": f"{site.home}/weights"})
    site.until("guests serve", lambda: len(site.serving()) == 2)
    name = site.slurm.output("squeue", "-h", "-t", "R", "-o", "%j").split()[0]
    caches = lambda: sorted(path.parts[-3] for path in site.root.glob(f"n?/tmp/{name}"))
    (site.root / f"n1/tmp/{name}/link").symlink_to(site.home)
    site.shell("rowen guest remove", good=(1,))
    site.shell("rowen guest remove --dry-run; cp -a rowen-guest copy; rowen guest remove --dir copy --yes; cp weights rowen-guest/jobs/notes")
    assert len(site.serving()) == 2 and caches() == ["n1", "n2"]
    site.slurm.output("scontrol", "update", "NodeName=n2", "State=DRAIN", "Reason=test")
    assert "may remain on n2;" in site.shell("rowen guest remove --yes 2>&1", good=(1,))
    assert site.feeder.wait(5) == 0 and caches() == ["n2"]
    site.slurm.output("scontrol", "update", "NodeName=n2", "State=RESUME")
    machines.wait_for_nodes(site.slurm)
    site.shell("rowen guest remove --yes")
    assert not caches() and (site.home / "weights").exists()
    assert sorted(site.shell("find rowen-guest -type f").split()) == ["rowen-guest/jobs/notes", "rowen-guest/notes"]


def main():
    scenarios = [partition, part_of_a_node, lifecycle, early_exits, interference, maintenance, time_limit, tutorial]
    by_name = {one.__name__: one for one in [*scenarios, preemptions, restart, other_host, frozen_directory, tls_endpoint, removal]}
    scenarios = [by_name[name] for name in sys.argv[1:]] or scenarios
    testbed.require_namespaces()
    machines.install()
    if tutorial in scenarios:
        install.install()
    machines.isolate()
    site = Site()
    for scenario in scenarios:
        site.log_in(scenario.__name__)
        try:
            print(f"ok: {scenario.__name__}", scenario(site) or "", flush=True)
        except BaseException:
            site.print_logs()
            raise


if __name__ == "__main__":
    main()
