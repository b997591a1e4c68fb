#!/usr/bin/env python3
"""Tests the shipped alerts and dashboards with a real Prometheus, which scrapes a TLS cluster while faults happen.

Set ROWEN to the path of the binary, and PROMETHEUS to that of Prometheus unless `.ci/install --peers` has unpacked it.
The test needs root. It uses the cluster of tests/runbooks, whose network has only the loopback interface.
"""

import json
import sys
from pathlib import Path
from typing import Any

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parents[1] / "runbooks"))

import faults
import runner
from cluster import SERVERS, Cluster, submit
from machines import NODES, REPLICAS, ROOT, Machine, firewall, set_system_clocks, shell, wait
from prometheus import GATEWAY_METRICS, Prometheus

from dev.testbed import Failure


def watch() -> Prometheus:
    prometheus = Prometheus()
    prometheus.check_quiet()
    return prometheus


def lost_quorum() -> None:
    cluster, prometheus = Cluster(), watch()
    with prometheus.expect("RowenStandsStill", also=("RowenReplicaMissing", "RowenReplicaNotReady")) as fires:
        faults.lose_two_replicas(cluster)
        fires()
        for name in REPLICAS[:2]:
            cluster[name].power_on()
            cluster[name].service("start")
    cluster.check_works()


def blocked_witnesses() -> None:
    cluster, prometheus = Cluster(), watch()
    with prometheus.expect("RowenWitnessesBlocked") as fires, firewall(NODES, "meta l4proto udp"):
        fires()
    cluster.check_works()


def stalled_disks() -> None:
    cluster, prometheus = Cluster(can_stall=["c1", "n4"]), watch()
    with prometheus.expect("RowenNodeDiskStalled") as fires, cluster["n4"].stalled_disk():
        fires()
    with prometheus.expect("RowenReplicaDiskStalled", also=("RowenReplicaNotReady",)) as fires:
        with cluster["c1"].stalled_disk():
            fires()
    cluster.check_works()


def clock_ahead() -> None:
    cluster, prometheus = Cluster(fake_clocks=True), watch()
    with prometheus.expect("RowenClockAhead", also=("RowenClockBehind",)) as fires:
        faults.advance_all_clocks(3600)
        set_system_clocks(0)
        fires()
        set_system_clocks(3600)
    cluster.check_works()


def expiring_certificate() -> None:
    cluster, prometheus = Cluster(join_tokens=False), watch()
    directory = cluster["c2"].files / "lib/rowen/tls"
    with prometheus.expect("RowenCertificateExpires") as fires:
        faults.age_certificate(directory, 20 * faults.DAY_S)
        fires()
        faults.age_certificate(directory, 365 * faults.DAY_S)
    cluster.check_works()


def node_needs_operator() -> None:
    cluster, prometheus = Cluster(busy=NODES[:3], settings='repair = "true"'), watch()
    faults.set_storage_check(repair={"attempts": 1})
    also = ("RowenCheckFails", "RowenNodesCordoned", "RowenNodesOnProbation")
    with prometheus.expect("RowenNodeNeedsOperator", also) as fires:
        faults.broken_storage("n4").touch()
        fires()
        faults.broken_storage("n4").unlink()
        shell("rowen node test n4")
    cluster.check_works()


def expressions(value: Any) -> list[str]:
    """The queries in a part of a Grafana dashboard."""
    if isinstance(value, dict):
        return [value["expr"]] if "expr" in value else expressions(list(value.values()))
    return [found for item in value for found in expressions(item)] if isinstance(value, list) else []


def dashboards() -> None:
    Cluster()
    shell("rowen model price sim --input 1 --output 1 && rowen buyer set acme --credit 100")
    faults.deploy_filler("exec rowen sim engine --host 0.0.0.0", serve={"model": "sim", "engine": "vllm"})
    key = shell("rowen key create app --tenant acme")
    gateway = Machine("gw1")
    shell(f"rowen cert issue --ca ca --role gateway --name gw1 --out {gateway.files}/etc/gateway")
    flags = f"--listen 127.0.0.1:8000 --metrics-listen {GATEWAY_METRICS}"
    gateway.append("gateway.env", f"ROWEN_ADDR={SERVERS}\nROWEN_TLS=/etc/rowen/gateway\nROWEN_GATEWAY_FLAGS={flags}")
    gateway.run("chown -R rowen-gateway /etc/rowen/gateway && systemctl start rowen-gateway")
    submit("--name waiting --gpus 8 -- true")
    prometheus = Prometheus(has_gateway=True)
    prometheus.check_quiet()

    files = sorted(ROOT.glob("deploy/grafana/*.json"))
    empty = {expression for file in files for expression in expressions(json.loads(file.read_text()))}
    if not empty:
        raise Failure("the dashboards have no queries")
    request = json.dumps({"model": "sim", "messages": [{"role": "user", "content": "Hello"}], "max_tokens": 2})

    def has_data(expression: str) -> bool:
        return any(one["value"][1] != "NaN" for one in prometheus.query(expression.replace("$__rate_interval", "30s")))

    def all_have_data() -> bool:
        # Rates and quantiles need activity between two scrapes.
        shell("rowen submit --wait --gpus 1 --time-limit 1m -- true")
        shell(f"curl -fsS -H 'Authorization: Bearer {key}' --json @- http://127.0.0.1:8000/v1/chat/completions", request)
        empty.difference_update(list(filter(has_data, empty)))
        return not empty

    try:
        wait("every query to return data", all_have_data)
    finally:
        print(*(f"no data: {expression}" for expression in sorted(empty)), sep="\n")


if __name__ == "__main__":
    scenarios = [blocked_witnesses, stalled_disks, lost_quorum, clock_ahead, expiring_certificate, node_needs_operator, dashboards]
    runner.main(__doc__, {scenario.__name__.replace("_", "-"): scenario for scenario in scenarios}, jobs=2)
