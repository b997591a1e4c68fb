#!/usr/bin/env python3
"""Runs a long training run, gangs, roles, fillers, batches, leases, prepaid buyers, guests, a budget and a power limit
on one cluster with TLS, default timers and faults.

Usage: ROWEN=target/debug/rowen tests/sites/together.py [--minutes N] [--seed N] [--short-terms] [--upgrade-from BINARY]

Two sites have nodes and gateways, and a third has only a replica. events.py has the faults, and halfway a backup is
restored. `rowen status` must name each fault, no GPU may have two owners, the long run must keep its place, every job
must start, every rejection needs a documented reason, and the answers, receipts, leases, invoices and the budget must
agree. The test needs root.
"""

import argparse
import csv
import json
import os
import shutil
import time
from collections import Counter, namedtuple
from decimal import Decimal

import events
import run
from customers import BATCH_LINES, BUYERS, GPU_HOUR_MICROS, LEASE_GPUS, SITES, Customers
from long_run import NAME as LONG_RUN
from long_run import LongRun
from network import SITES as REPLICA_SITES
from network import address

from dev.testbed import ROWEN, check, output

FIRST_EVENTS = [events.crash, events.drain, events.lower_power, events.slow_leader, events.exhaust_budget]
# These events can overlap with the wait after the restore, in which the long run could not restart.
EARLY_EVENTS = [events.suspend_buyer, events.dead_leader, events.cut]
LATE_EVENTS = [events.hang, events.dead_node]
Entry = namedtuple("Entry", "event name node gpu time attempt")


class Fleet(run.Fleet):
    # A job can wait for a spot lease's grace period of two minutes, and a minute for its hook.
    wait_s = 240
    settings = "join_tokens = true\n"

    def __init__(self, work, options):
        self.has_short_terms = options.short_terms
        self.lease_s = 40 if options.short_terms else 600
        self.binary = os.path.realpath(options.upgrade_from or ROWEN)
        super().__init__(work, round_trip_ms=20)

    def certificate(self, role, name):
        directory = super().certificate(role, name)
        if role == "replica":
            shutil.copy(self.directory / "tls/ca.key", directory)
        return directory

    def host_model(self):
        if self.has_short_terms:
            self.run("market", "set", "--forecast=false", "--min-term=10s", "--hand-over=2s", "--hand-back=2s")
        notice = "--notice 5s" if self.has_short_terms else ""
        for line in (
            "queue set research --guarantee 4",
            f"price set H100 --kind spot --per-gpu-hour {GPU_HOUR_MICROS['spot'] / 10**6} {notice}",
            f"price set H100 --kind on-demand --per-gpu-hour {GPU_HOUR_MICROS['on-demand'] / 10**6}",
            "buyer set acme --credit 1000",
            "buyer set prepaid --credit 0",
            "power declare H100 --host 1kW --idle-gpu 100W --busy-gpu 700W",
            # This limit leaves one of the site's eight GPUs idle.
            "power set site=west 9kW",
        ):
            self.run(*line.split())

    def add_nodes(self):
        super().add_nodes(SITES, "--allow-root-buyers")

    def start_gateways(self):
        (store := self.directory / "store").mkdir()
        for site in SITES:
            self.start_gateway(site, "--site", site, "--site-listen", f"{address(site, run.GATEWAY)}:8444", "--store", store)

    def await_status(self, kind, subject="", is_listed=True):
        problems = lambda: self.json("status").get("problem_details")
        agrees = lambda all: all is not None and any(one["kind"] == kind and subject in one["message"] for one in all) == is_listed
        self.until(f"{kind} {subject} to {'appear' if is_listed else 'disappear'}", lambda: agrees(problems()), pause_s=1)

    def journal(self):
        file = self.directory / "journal"
        lines = map(str.split, file.read_text().splitlines() if file.exists() else [])
        return [Entry(*words, float(seconds), int(attempt)) for *words, seconds, attempt in lines]

    def leader(self):
        """Returns the leader's site."""
        (leader,) = self.until("a leader", lambda: [one["addr"] for one in self.voters() if one["role"] == "leader"])
        return REPLICA_SITES[self.addresses.index(leader)]


def restore(fleet, customers):
    """Jobs start and end after the backup. Nothing is sold then, because a restore loses those charges."""
    for seconds in (40, 40, 5, 5, 5, 5):
        customers.train(seconds)
    fleet.run("cluster", "backup", "all.backup")
    time.sleep(8)
    first, *others = names = [f"{site}-replica" for site in REPLICA_SITES]
    for name in names:
        fleet.kill(name)
        shutil.rmtree(fleet.directory / name)
    fleet.run("cluster", "restore", "all.backup", "--config", f"{first}.toml", env=fleet.server_env())
    fleet.start(first)
    for kind in ("market_closed", "keys_suspended"):
        fleet.await_status(kind)
    for name in others:
        fleet.run("cluster", "join", "--peer", fleet.addresses[0], "--config", f"{name}.toml", env=fleet.server_env())
        fleet.start(name)
    for line in ("cluster wait --voters 3", "cluster confirm-restore --i-checked", "key confirm --all", "market open"):
        fleet.run(*line.split())


def finish_restore(scene):
    scene.fleet.await_status("restore_unfinished", is_listed=False)


def await_quiet(fleet):
    has_none = lambda: fleet.json("lease", "list").get("leases") == []
    fleet.until("all leases to end", has_none, fleet.lease_s + fleet.wait_s, pause_s=2)
    for job in fleet.json("queue", "--tenant", "acme")["jobs"]:
        fleet.run("cancel", job["id"], good=None)
    names = lambda: [job["spec"]["name"] for job in fleet.json("queue").get("jobs", [])]
    fleet.until("all other jobs to finish", lambda: names() == [LONG_RUN])


def check_jobs(fleet, customers):
    journal = fleet.journal()
    conflicts = [entry for entry in journal if entry.event == "conflict"]
    check(not conflicts, f"a GPU had two owners: {conflicts}")
    completed = {job["spec"]["name"] for job in fleet.json("queue", "--all")["jobs"] if job["state"] == "completed"}
    missing = set(customers.jobs) - (completed & {entry.name for entry in journal})
    check(not missing, f"these jobs have not run to their end: {missing}")


def check_bills(fleet, customers):
    batch = lambda name: json.load(customers.call("acme", f"batches/{name}"))
    for name in customers.batches:
        fleet.until(f"{name} to complete", lambda name=name: batch(name)["status"] == "completed")
        lines = [json.loads(line)["response"] for line in customers.call("acme", f"files/{batch(name)['output_file_id']}/content")]
        check(len(lines) == BATCH_LINES, f"{name} has {len(lines)} answers")
        customers.answers |= {line["request_id"]: line["body"]["usage"]["completion_tokens"] for line in lines}
    billed = Counter()
    for buyer in BUYERS:

        def export(buyer=buyer):
            file = customers.call(buyer, f"receipts/export?month={time.strftime('%Y-%m', time.gmtime())}")
            rows = list(csv.DictReader(file.read().decode().splitlines()))
            return all(row["outcome"] != "difference" for row in rows) and rows

        rows = fleet.until(f"the receipts of {buyer} to have the tokens of its invoice", export)
        invoice = fleet.json("invoice", "--tenant", buyer)
        micros = sum(row["amount_micros"] for row in invoice["rows"] if row["tokens"])
        check(sum(Decimal(row["cost"]) for row in rows) * 10**6 == micros, f"the receipts of {buyer} do not cost {micros}")
        check(buyer != "prepaid" or invoice["balance_micros"] <= 0, f"the prepaid buyer owes {invoice['balance_micros']}")
        for row in rows:
            billed[row["id"]] += int(row["output_tokens"] or 0)
    wrong = {name: (tokens, billed[name]) for name, tokens in customers.answers.items() if billed[name] != tokens}
    check(not wrong, f"the received and billed tokens differ: {wrong}")


def check_leases(fleet, customers):
    """Uses the cluster's list, because a purchase can succeed without an acknowledgment."""
    leases = {lease["id"]: lease for lease in fleet.json("lease", "list", "--all", "--tenant", "acme")["leases"]}
    rows = [row for row in fleet.json("invoice", "--tenant", "acme")["rows"] if not row["tokens"]]
    missing = ({lease["id"] for lease in customers.leases} | {row["lease"] for row in rows}) - set(leases)
    check(not missing, f"these leases were bought or billed, but are not listed: {missing}")
    for number, lease in leases.items():
        gpu_ms = Counter()
        for row in (row for row in rows if row["lease"] == number):
            micros = row["gpu_ms"] * GPU_HOUR_MICROS[lease["kind"]] // 3_600_000
            check(row["amount_micros"] == {"usage": micros, "credit": -micros}.get(row["charge"]), f"wrong charge: {row}")
            gpu_ms[row["charge"]] += row["gpu_ms"]
        term_ms = max(0, lease["end_unix_ms"] - lease["start_unix_ms"])
        bought_ms = fleet.lease_s * 1000
        check(term_ms <= bought_ms if lease["taken_back"] else term_ms == bought_ms, f"wrong term: {lease}")
        check(gpu_ms["usage"] == LEASE_GPUS * term_ms, f"wrong billed time: {gpu_ms} for {lease}")
        check(gpu_ms["credit"] <= gpu_ms["usage"], f"more credit than usage: {gpu_ms} for {lease}")


def check_budget(fleet, _):
    (budget,) = [row["budget"] for row in fleet.json("queue", "limits", "students")["limits"] if row["user"] is None]
    reported = fleet.json("report", "--queue", "students")["total"]["gpu_ms"]
    is_exact = (budget["used_gpu_ms"], budget["reserved_gpu_ms"]) == (reported, 0)
    check(reported and is_exact, f"the report has {reported} GPU-ms, but the budget {budget}")


def check_the_journal_finds_a_conflict(fleet, customers):
    nested = customers.journaled("outer", *customers.journaled("inner", "true"))
    output(*nested, env={**fleet.env, "ROWEN_NODE": "planted", "ROWEN_GPUS": "0"})
    check([entry.event for entry in fleet.journal()] == ["start", "conflict"], "the journal misses a second owner")
    (fleet.directory / "journal").unlink()


def upgrade(scene):
    """Follows the upgrade guide. Only the gateways restart while no client is active, because they have no load balancer."""
    fleet = scene.fleet
    with scene.customers.active():
        time.sleep(30)
        fleet.binary = ROWEN
        for name in [*(f"{site}-replica" for site in REPLICA_SITES), *events.NODES]:
            fleet.terminate(name)
            fleet.start(name)
            fleet.run("cluster", "wait", "--voters", 3)
    for name in (f"{site}-gateway" for site in SITES):
        fleet.terminate(name)
        fleet.start(name)
    fleet.until("the new cluster version", lambda: fleet.json("cluster", "status").get("cluster_version") == 7)
    fleet.run("cluster", "set-timing", "--default-tolerance=45s", "--default-failure-notice=10s", "--default-keep-warm=on")


def deploy(fleet, customers, name, serve, **keys):
    engine = customers.journaled("filler", ROWEN, "sim", "engine", "--host", "0.0.0.0", "--token-interval-ms", 100)
    filler = {"name": name, "serve": {"engine": "vllm", **serve}, "command": engine, "resources": {"gpus": 1}, **keys}
    fleet.run("filler", "deploy", fleet.write(f"{name}.json", filler))
    fleet.run("model", "price", serve["model"], "--input", "10", "--output", "40")


def play(scene, event):
    began = time.monotonic()
    # The payment runs out before long.
    scene.fleet.run("buyer", "paid", "prepaid", "0.005", "--reference", scene.customers.name("wire"))
    event(scene)
    print(f"  {event.__name__}: {time.monotonic() - began:.0f} s", flush=True)


def play_for(scene, minutes, required):
    """Plays the required events, and then random ones until the time has passed."""
    end = time.monotonic() + minutes * 60
    for event in required:
        play(scene, event)
    while time.monotonic() < end:
        event = scene.choose(FIRST_EVENTS + EARLY_EVENTS + LATE_EVENTS)
        # The restart delay doubles with each of the run's own failures, and would soon take most of the test.
        if event not in (events.crash, events.hang) or list(scene.long_run.interrupted.values()).count(None) < 5:
            play(scene, event)


def check_all(scene, title):
    fleet, customers, long_run = scene
    await_quiet(fleet)
    for one in (check_jobs, check_bills, check_leases, check_budget):
        one(fleet, customers)
    long_run.check()
    starts = Counter("guest" if entry.node.startswith("guest") else entry.name.split("-")[0] for entry in fleet.journal())
    counts = {name: len(getattr(customers, name)) for name in ("jobs", "leases", "batches", "answers")}
    print(f"{title}: {counts}; errors: {dict(customers.unanswered)}; GPU starts: {dict(starts)}", flush=True)
    return counts | {kind: starts[kind] for kind in ("gang", "array", "roles", "leased", "filler", "guest")}


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=30, help="least time with faults (default: 30)")
    parser.add_argument("--seed", type=int, default=1, help="selects the work and the faults, but not their timing")
    parser.add_argument("--short-terms", action="store_true", help="shorten leases, and the autoscaler's idle period")
    parser.add_argument("--upgrade-from", metavar="BINARY", help="create the cluster with this release, and upgrade it")
    options = parser.parse_args()
    if not (work := run.isolate()):
        return
    fleet = Fleet(work, options)
    customers = Customers(fleet, options.seed)
    check_the_journal_finds_a_conflict(fleet, customers)
    scene = events.Scene(fleet, customers, LongRun(fleet, customers))
    deploy(fleet, customers, "sim", {"model": "sim-1"}, instances={"min": 2, "max": 18}, value_per_gpu_hour=1)
    if options.upgrade_from:
        upgrade(scene)
    fleet.run("queue", "set", "students", "--budget", "1000", "--default-time", "10m")
    customers.queues.append("students")
    customers.can_declare = True
    autoscale = {"idle": "15s", "keep_warm": True} if options.short_terms else True
    deploy(fleet, customers, "bursty", {"model": "sim-2", "concurrency": 1, "autoscale": autoscale}, instances={"min": 1, "max": 3})

    with customers.active():
        play_for(scene, options.minutes / 2, FIRST_EVENTS)
    with customers.active(only_asks=True):
        play(scene, events.keep_warm)
        await_quiet(fleet)
        play(scene, events.move_small_jobs)
    check_all(scene, "before the restore")
    restore(fleet, customers)
    with customers.active():
        play_for(scene, options.minutes / 2, [*EARLY_EVENTS, finish_restore, *LATE_EVENTS])
    counts = check_all(scene, "after the restore")
    check(not fleet.failures, f"{len(fleet.failures)} checks failed")
    check(all(counts.values()), "a kind of work has never run")
    check(fleet.json("status")["violations"] == [], "the state violates an invariant")


if __name__ == "__main__":
    main()
