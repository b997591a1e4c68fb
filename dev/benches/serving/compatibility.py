"""Runs the official clients and aiperf against a gateway, and checks the gateway's alerts and dashboard."""

import json
import re
import subprocess
import time
import urllib.error
from pathlib import Path

from cluster import Cluster, running
from install import Installed, install_clients
from reference import post
from service import open_market
from settings import FILLER, IDLE_MODEL, MODEL, PROPAGATION, TENANT, filler_spec

from dev.testbed import ROWEN, Failure

DEPLOY = Path(__file__).resolve().parents[3] / "deploy"
AIPERF_REQUESTS, AIPERF_OUTPUT_TOKENS = 4, 8


def deploy(cluster: Cluster, installed: Installed) -> None:
    spec = filler_spec(installed, 1) | {"instances": {"min": 1, "max": 1}}
    idle = spec | {"name": f"{FILLER}-idle", "instances": {"min": 0, "max": 1}}
    idle["serve"] = spec["serve"] | {"model": IDLE_MODEL, "autoscale": {"idle": "5s"}, "tenant": TENANT}
    open_market(cluster, IDLE_MODEL)
    for filler in (spec, idle):
        cluster.run("filler", "deploy", cluster.write(f"{filler['name']}.yaml", filler))
    states = lambda: {model["name"]: model["state"] for model in cluster.json("model", "list")["models"]}
    cluster.until("one model is ready and one is idle", lambda: states() == {MODEL: "ready", IDLE_MODEL: "idle"})


def check_engine_key(cluster: Cluster) -> None:
    engine = cluster.json("filler", "endpoints", FILLER)["ready"][0]
    try:
        post(f"http://{engine['host']}:{engine['port']}/v1/completions", {"prompt": "1", "max_tokens": 1})
    except urllib.error.HTTPError as error:
        if error.code == 401:
            return
    raise Failure("the engine does not reject a request without its key with 401")


def run_aiperf(cluster: Cluster, aiperf: Path, tokenizer: Path) -> None:
    key = cluster.run("key", "create", "aiperf", "--tenant", TENANT)
    command = [str(aiperf), "profile", "--model", MODEL, "--url", cluster.url, "--api-key", key]
    command += ["--tokenizer", str(tokenizer), "--artifact-dir", "aiperf", "--request-count", str(AIPERF_REQUESTS)]
    command += ["--osl", str(AIPERF_OUTPUT_TOKENS), "--extra-inputs", "ignore_eos:true"]
    command += "--endpoint-type chat --streaming --isl 16 --concurrency 2".split()
    command += "--no-gpu-telemetry --no-server-metrics --ui none".split()
    with open(cluster.directory / "aiperf.log", "w") as log:
        if subprocess.run(command, cwd=cluster.directory, stdout=log, stderr=log).returncode != 0:
            raise Failure("aiperf failed; see aiperf.log")
    summary = json.loads((cluster.directory / "aiperf/profile_export_aiperf.json").read_text())
    time.sleep(PROPAGATION)
    succeeded, billed = summary["request_count"]["avg"], cluster.json("key", "show", "aiperf")["used"]["output_tokens"]
    print(f"aiperf: {succeeded:.0f} of {AIPERF_REQUESTS} requests succeeded, and {billed} output tokens were billed")
    if (succeeded, billed) != (AIPERF_REQUESTS, AIPERF_REQUESTS * AIPERF_OUTPUT_TOKENS):
        raise Failure(f"expected {AIPERF_REQUESTS} answers of {AIPERF_OUTPUT_TOKENS} tokens; see aiperf.log")


def check_metric_names(cluster: Cluster) -> None:
    exported = set(re.findall(r"^\w+", cluster.gateway_metrics(), re.M))
    for name in ("prometheus/gateway-alerts.yml", "grafana/rowen-gateway.json"):
        if unknown := set(re.findall(r"rowen_gateway_\w+", (DEPLOY / name).read_text())) - exported:
            raise Failure(f"deploy/{name} uses metrics that the gateway does not export: {sorted(unknown)}")


def check_compatibility(directory: Path, installed: Installed) -> None:
    python, aiperf, tokenizer = install_clients()
    with running(directory) as cluster:
        deploy(cluster, installed)
        check_engine_key(cluster)
        env = cluster.env | {"ROWEN": ROWEN, "GATEWAY_URL": cluster.url}
        clients = subprocess.run([python, "-B", Path(__file__).with_name("official_clients.py"), "-v"], env=env)
        run_aiperf(cluster, aiperf, tokenizer)
        check_metric_names(cluster)
        if clients.returncode != 0:
            raise Failure("a test of the official clients failed")
