#!/usr/bin/env python3
"""Submits a random sample of GPU batch scripts to Slurm's controller and to Rowen, and compares their allocations.

    ROWEN=target/debug/rowen tests/slurm/scripts.py DIRECTORY [COUNT [SEED]]

DIRECTORY is a collection of scripts, such as `data` in github.com/converged-computing/jobspec-database. Both clusters
get the partitions, GPU models and features that the scripts name. Neither has an agent, so no script runs.
"""

import random
import re
import sys
from collections import Counter
from pathlib import Path

import clusters
from clusters import Nodes
from oracle import difference

CHUNK = 125
MIN_SHARE = 0.97
MAX_NODES = 128


def option(text, *names):
    found = re.findall(rf"^#SBATCH.*?\s(?:{'|'.join(names)})[= ]*[\"']?([^\s\"'#]+)", text, re.MULTILINE)
    return found[-1] if found else ""


def sample(directory, seed):
    """Yields GPU scripts, at most one from each repository."""
    repositories = sorted(Path(directory).glob("*/*"))
    rng = random.Random(seed)
    rng.shuffle(repositories)
    for repository in repositories:
        files = sorted(file for file in repository.rglob("*") if file.is_file() and "jobspec-cfg" not in file.parts)
        for file in rng.sample(files, len(files)):
            text = file.read_text(errors="replace")
            if re.search(r"^#SBATCH.*(--gres[= ]\"?gpu|--gpus|\s-G ?\d)", text, re.MULTILINE):
                yield file.resolve(), text
                break


def nodes_for(text, prefix):
    model = re.search(r"([A-Za-z0-9][\w.-]*[A-Za-z][\w.-]*|[A-Za-z][\w.-]*):\d", option(text, "--gpus[a-z-]*"))
    model = re.search(r"gpu:([\w.-]*[A-Za-z][\w.-]*)", option(text, "--gres")) or model
    count = re.match(r"\d*", option(text, "--nodes", "-N"))[0]
    features = tuple(sorted(set(re.findall(r"[A-Za-z0-9][\w.-]*", option(text, "--constraint", "-C")))))
    size = {"cpus": 128, "memory_mib": 2_048_000, "features": features}
    return Nodes(prefix, min(max(int(count or 0), 16), MAX_NODES), model[1] if model else "h100", **size)


def compare(scripts):
    groups = [nodes_for(text, f"p{number}n") for number, (_, text) in enumerate(scripts)]
    with clusters.slurm(groups) as slurm:
        theirs = [
            slurm.run("sbatch", "--parsable", "-p", nodes.prefix, "--begin=now", str(file)).stdout.strip()
            for (file, _), nodes in zip(scripts, groups, strict=True)
        ]
        their_records = clusters.started_records(slurm)
    partitions = {name for _, text in scripts for name in option(text, "--partition", "-p").lower().split(",")}
    queues = {re.sub(r"[^a-z0-9._-]", "-", name).strip("._-") for name in partitions} - {""}
    with clusters.rowen(groups, sorted(queues)) as rowen:
        ours = [rowen.run("sbatch", "--parsable", "--hold", str(file)) for file, _ in scripts]
        our_records = clusters.records(rowen)
    for (file, text), their_id, done in zip(scripts, theirs, ours, strict=True):
        if their_id not in their_records:
            continue
        their = clusters.slurm_allocation(their_records[their_id])
        if done.returncode != 0:
            yield "rejected", f"{file}\n  {done.stderr}"
            continue
        our = clusters.rowen_allocation(our_records[done.stdout.strip()])
        named = {"--ntasks": option(text, "--ntasks(?!-)", "-n"), "--ntasks-per-node": option(text, "--n?tasks-per-node")}
        result = difference({name: text for name, text in named.items() if text}, their, our)
        if result not in ("same", "Task count"):
            result = "different, with a warning" if "warning" in done.stderr else "DIFFERENT"
        yield result, f"{file}\n  Slurm: {their}\n  Rowen: {our}\n  {done.stderr}"


def main():
    directory, count, seed = [*sys.argv[1:], *["500", "1"][len(sys.argv) - 2 :]]
    scripts, found = sample(directory, int(seed)), []
    while len(found) < int(count):
        chunk = [script for _, script in zip(range(CHUNK), scripts, strict=False)]
        if not chunk:
            sys.exit(f"{directory} has only {len(found)} GPU scripts that Slurm accepts")
        found += compare(chunk)
    found = found[: int(count)]
    print(*(f"{result}: {description}" for result, description in found if result != "same"), sep="\n")
    results = Counter(result for result, _ in found)
    print(dict(results))
    sys.exit("DIFFERENT" in results or results["same"] + results["Task count"] < MIN_SHARE * len(found))


if __name__ == "__main__":
    main()
