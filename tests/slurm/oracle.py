#!/usr/bin/env python3
"""Gives random combinations of options to Slurm's controller and to Rowen, and compares the results.

    ROWEN=target/debug/rowen tests/slurm/oracle.py [COUNT [SEED]]

The run fails if a combination differs in a way that the table in docs/reference/slurm.md does not list.
"""

import random
import sys
from collections import Counter
from dataclasses import replace
from pathlib import Path

import clusters
from clusters import Allocation, Nodes, value

NODES = Nodes("gpu", 4, features=("fast", "ib"))
CHUNK = 250
# Each option with its probability and its values.
OPTIONS = [
    ("--nodes", 0.55, "1 1 2 2 3 4 5 1-3 2-4"),
    ("--ntasks", 0.4, "1 2 3 4 8 16 40"),
    ("--ntasks-per-node", 0.35, "1 2 4 8"),
    ("--cpus-per-task", 0.4, "1 2 4 8 12"),
    ("--gres", 0.3, "gpu gpu:1 gpu:2 gpu:h100:4 gpu:8 gpu:9 gpu:a100:1"),
    ("--gpus", 0.15, "1 2 4 h100:8 12 16"),
    ("--gpus-per-node", 0.15, "1 2 h100:4 8"),
    ("--gpus-per-task", 0.15, "1 2"),
    ("--ntasks-per-gpu", 0.03, "1 2"),
    ("--cpus-per-gpu", 0.08, "2 4"),
    ("--mincpus", 0.03, "3 16"),
    ("--mem", 0.3, "0 500 4G 1536M 100GB 300G"),
    ("--mem-per-cpu", 0.12, "100 2G 10G"),
    ("--mem-per-gpu", 0.06, "4G 30G"),
    ("--exclusive", 0.1, None),
    ("--overcommit", 0.03, None),
    ("--constraint", 0.1, "ib fast&ib slow"),
    ("--time", 0.5, "5 90 1:30 2:00:00 1-0 2-12:30 0"),
    ("--job-name", 0.3, "train GPT-2_(large) 42"),
    ("--comment", 0.1, "a=b,c"),
    ("--no-requeue", 0.1, None),
]
SHOWN = ("JobName", "TimeLimit", "Requeue", "Features", "Comment", "BatchFlag", "Command")
QUEUE_FORMAT = "%A|%.12j|%10l|%k|%f|%u"
SINFO_FORMATS = ("%.9R %.5a %.10l %.6D", "%c|%m|%G|%f|%X:%Y:%Z|%F|%C")


def generate(rng):
    chosen = [(name, values) for name, probability, values in OPTIONS if rng.random() < probability]
    return {name: values and rng.choice(values.split()) for name, values in chosen}


def words(options):
    return [name if text is None else f"{name}={text}" for name, text in options.items()]


def submit(cluster, options, *more):
    done = cluster.run("sbatch", "--parsable", *more, *words(options), "--wrap=true")
    return done.stdout.strip() if done.returncode == 0 else None, done.stderr.strip()


def queue(cluster):
    listing = cluster.output("squeue", "-h", "-o", QUEUE_FORMAT).replace("365-00:00:", "UNLIMITED ")
    return dict(line.split("|", 1) for line in listing.splitlines())


def difference(options, theirs: Allocation | None, ours: Allocation | None):
    """The row of the documented table that explains two allocations, or None. A rejected job has no allocation."""
    if theirs == ours:
        return "same"
    if "--ntasks-per-gpu" in options:
        if "--ntasks" in options and (ours is None or (theirs is None and ours.tasks == int(options["--ntasks"]))):
            return "Tasks per GPU"
        if ours and theirs and replace(theirs, cpus=theirs.tasks * int(options.get("--cpus-per-task", 1))) == ours:
            return "Tasks per GPU"
    if ours is None:
        needs_nodes = {"--gpus", "--gpus-per-node", "--ntasks"} <= options.keys() and theirs.nodes > int(options["--ntasks"])
        return "Task count" if needs_nodes else None
    least, _, most = options.get("--nodes", "").partition("-")
    tasks, per_node = (int(options.get(name, 0)) for name in ("--ntasks", "--ntasks-per-node"))
    gpus = [options[name] for name in ("--gres", "--gpus", "--gpus-per-node", "--gpus-per-task") if name in options]
    if 0 < tasks < per_node * ours.nodes and ours.tasks == tasks and (not theirs or theirs.gpus <= ours.gpus):
        return "Task count"
    per_task = int(options.get("--gpus-per-task", 0))
    if 0 < tasks * per_task < ours.gpus or (per_task and len(gpus) > 1 and theirs is None):
        return "Unused GPUs" if ours.tasks == tasks or not tasks else None
    if per_task and theirs and theirs.gpus < ours.gpus == int(options.get("--gpus", "0").split(":")[-1]):
        return "GPUs per task"
    if theirs is None and len({"h100" in text for text in gpus}) > 1:
        return "Mixed GPU types"
    if theirs is None:
        return "GPUs per task" if "--gpus-per-task" in options and not tasks else None
    if most and theirs.nodes != ours.nodes and int(least) <= ours.nodes <= int(most):
        return "Node ranges"
    if ours.cpus == int(options.get("--mincpus", 0)) * ours.nodes and (theirs.gpus, theirs.tasks) == (ours.gpus, ours.tasks):
        return "Minimum CPUs"
    return "Uneven shares" if is_rounded(theirs, ours) else None


def is_rounded(theirs: Allocation, ours: Allocation):
    """Whether Rowen has the same nodes and tasks, and less than one task or GPU more on each node."""
    per_task, per_gpu = theirs.cpus // theirs.tasks + 1, ours.cpus // ours.gpus if ours.gpus else 0
    return (
        (theirs.nodes, theirs.tasks) == (ours.nodes, ours.tasks)
        and theirs.nodes > 1
        and theirs.gpus <= ours.gpus < theirs.gpus + ours.nodes * (theirs.gpus // theirs.tasks + 1)
        and theirs.cpus <= ours.cpus < theirs.cpus + ours.nodes * max(per_task, per_gpu)
        and theirs.memory_mib <= ours.memory_mib < 2 * theirs.memory_mib + 1
    )


def compare(combinations, rowen):
    """Yields the result of each combination, and a description of it. Each has its own nodes in Slurm."""
    groups = [replace(NODES, prefix=f"p{number}n") for number in range(len(combinations))]
    with clusters.slurm(groups) as slurm:
        theirs = [submit(slurm, one, "-p", nodes.prefix) for one, nodes in zip(combinations, groups, strict=True)]
        their_records, their_queue = clusters.started_records(slurm), queue(slurm)
    ours = [submit(rowen, one, "--hold") for one in combinations]
    our_records, our_queue = clusters.records(rowen), queue(rowen)
    for options, (their_id, their_error), (our_id, our_error) in zip(combinations, theirs, ours, strict=True):
        their, our = their_records.get(their_id), our_records.get(our_id)
        allocations = their and clusters.slurm_allocation(their), our and clusters.rowen_allocation(our)
        result = difference(options, *allocations)
        shown = [[value(record or "", key) for key in SHOWN] for record in (their, our)]
        if their and our and (shown[0], their_queue[their_id]) != (shown[1], our_queue[our_id]):
            result, allocations = None, ((shown[0], their_queue[their_id]), (shown[1], our_queue[our_id]))
        sides = allocations[0] or their_error or "never starts", allocations[1] or our_error
        yield result, f"{' '.join(words(options))}\n  Slurm: {sides[0]}\n  Rowen: {sides[1]}"
    rowen.run("scancel", "--me")


def compare_sinfo(rowen):
    with clusters.slurm([NODES]) as slurm:
        for arguments in [("-o", one) for one in SINFO_FORMATS] + [("-s",), ("-N", "-o", "%N %.6D %R")]:
            outputs = [cluster.output("sinfo", "-p", "gpu", *arguments) for cluster in (slurm, rowen)]
            yield "same" if outputs[0] == outputs[1] else None, f"sinfo {arguments}\n{outputs[0]}{outputs[1]}"


def main():
    count, seed = (int(word) for word in [*sys.argv[1:], *["2000", "1"][len(sys.argv) - 1 :]])
    rng, results = random.Random(seed), Counter()
    table = (Path(__file__).parents[2] / "docs/reference/slurm.md").read_text()
    with clusters.rowen([NODES], ["gpu"], has_agents=True) as rowen:
        found = list(compare_sinfo(rowen))
        for start in range(0, count, CHUNK):
            found += compare([generate(rng) for _ in range(min(CHUNK, count - start))], rowen)
    for result, description in found:
        is_listed = result == "same" or f"| {result} |" in table
        results[result if is_listed else "NOT LISTED"] += 1
        if not is_listed:
            print(description)
    print(dict(results))
    sys.exit("NOT LISTED" in results)


if __name__ == "__main__":
    main()
