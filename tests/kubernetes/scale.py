"""Measures how fast rowen-kube binds a large gang. Run it with `tests/kubernetes/run.sh --scale`.

The Nodes have no kubelets, and their agents are simulated. Each pod needs a whole node. Three cases take turns:

  Rowen            From the creation of the gang's last pod until the last binding.
  Writes alone     The same four writes for each pod from this script, while rowen-kube does not run.
  kube-scheduler   Independent pods with a device plugin's resource, which need no claims. Its rate limit is lifted.

The API server's audit log provides the times and the number of writes. More than four writes for a pod are an error.
All writes of rowen-kube since the gang's first pod count, except those to its Lease.
"""

import argparse
import json
import os
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from statistics import median

import binding
from cluster import start_kubernetes
from manifests import DRA, kueue_group, node, pod
from scheduler import LEASE, Rowen

from api import collection
from dev.benches.harness import figure, print_report
from dev.testbed import wait

# The number of pods that rowen-kube writes at a time.
CONCURRENCY = 32
AUDIT_LOG = Path("/var/log/audit.log")
PLUGIN_GPU = "example.com/gpu"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--nodes", type=int, default=1000, help="number of nodes [default: 1000]")
    parser.add_argument("--pods", type=int, default=500, help="number of pods [default: 500]")
    parser.add_argument("--runs", type=int, default=3, help="number of runs for each median [default: 3]")
    args = parser.parse_args()
    if not 1 <= args.pods <= args.nodes or args.runs < 1:
        parser.error("--pods must be from 1 to --nodes, and --runs at least 1")

    directory, runs = Path(os.environ["KUBERNETES_TEST_DIR"]), []
    with start_kubernetes(directory, node=False, flags=flags(directory)) as kubernetes:
        bench = Bench(kubernetes, args.nodes, args.pods)
        for _ in range(args.runs):
            runs.append(bench.kube_scheduler() | bench.writes_alone() | bench.gang())
            print({name: round(value, 2) for name, value in runs[-1].items()}, file=sys.stderr)
    result = {name: median(run[name] for run in runs) for name in runs[0]}
    case = f"{args.pods} pods, {args.nodes} nodes"
    figures = [
        figure("binding a gang", case, result["rowen_s"], "s", ("kube-scheduler", result["kube_scheduler_s"])),
        figure("four writes alone", case, result["alone_s"], "s"),
        figure("binding a gang / writes alone", case, result["rowen_s"] / result["alone_s"], "x"),
        figure("writes to bind a pod", case, result["writes"] / args.pods, "writes"),
    ]
    print_report(figures)


def flags(directory):
    rules = [
        {"level": "None", "resources": [{"group": "coordination.k8s.io"}]},
        {"level": "Metadata", "verbs": ["create", "update", "patch", "delete"]},
    ]
    policy = {"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "omitStages": ["RequestReceived"], "rules": rules}
    (directory / "audit.json").write_text(json.dumps(policy))
    audit = [f"--audit-policy-file={directory}/audit.json", f"--audit-log-path={AUDIT_LOG}", "--audit-log-maxsize=4000"]
    unlimited = ["--kube-api-qps=5000", "--kube-api-burst=5000"]
    return {
        "kube-apiserver": audit,
        "kube-controller-manager": unlimited,
        "kube-scheduler": unlimited,
    }


class Bench:
    def __init__(self, kubernetes, nodes, pods):
        self.kubernetes, self.api, self.count, self.batches = kubernetes, kubernetes.api, pods, 0
        self.in_parallel(self.api.create, [node(f"n{number + 1}", {PLUGIN_GPU: "8"}) for number in range(nodes)])
        # Frequent heartbeats would measure the simulated agents, which share the cores with the API server.
        self.rowen = Rowen(kubernetes, timing="node_lease_ms = 600000\nheartbeat_ms = 60000")
        self.rowen.start_simulated_agents(nodes)

    def gang(self):
        self.rowen.start_kube({"namespaces": [{"match": "default"}]})
        *others, last = self.pods(8, **kueue_group(f"gang-{self.batches}", self.count))
        # A first pod shows that rowen-kube has finished starting.
        probe = self.api.create(self.pods(8)[0])
        wait("the first pod", lambda: self.api.get(probe)["spec"].get("nodeName"), 120)
        self.delete_pods()
        wait("the first job to end", lambda: not self.rowen.jobs())
        wait_for_quiet(2)

        audit = Audit()
        self.in_parallel(self.api.create, others)
        # After a longer pause, rowen-kube would write to each pod that its group is incomplete.
        time.sleep(1)
        start_s = time.time()
        self.api.create(last)
        end_s = audit.last_binding_s("rowen-kube", self.count)
        wait_for_quiet(4)
        writes = audit.writes("rowen-kube")
        if len(writes) > 4 * self.count:
            raise SystemExit(f"more than four writes for each pod: {Counter(write.target for write in writes)}")
        self.check_claims()
        self.delete_pods()
        wait("the job to end", lambda: not self.rowen.jobs(), 120)
        self.rowen.agent.assert_running()
        self.rowen.kube.kill()
        self.api.delete(LEASE)
        times = {"rowen_s": end_s - start_s, "first_write_s": writes[0].unix_s - start_s}
        return times | {"writes": len(writes)}

    def writes_alone(self):
        pods = self.in_parallel(self.api.create, self.pods(8, schedulerName="manual"))
        places = [(created, f"n{number + 1}") for number, created in enumerate(pods)]
        wait_for_quiet(2)
        audit, start_s, cpu_s = Audit(), time.time(), time.process_time()
        self.in_parallel(lambda place, connection: binding.allocate(self.api, *place, range(8), connection), places)
        self.in_parallel(lambda place, connection: binding.bind(self.api, *place, connection), places)
        cpu_s = time.process_time() - cpu_s
        end_s = audit.last_binding_s("admin", self.count)
        self.check_claims()
        self.delete_pods()
        return {"alone_s": end_s - start_s, "alone_client_cpu_s": cpu_s}

    def kube_scheduler(self):
        with self.kubernetes.programs["kube-scheduler"].frozen():
            self.in_parallel(self.api.create, self.pods(0, limits={PLUGIN_GPU: 8}, schedulerName="default-scheduler"))
            wait_for_quiet(2)
            audit, start_s = Audit(), time.time()
        end_s = audit.last_binding_s("scheduler", self.count)
        self.delete_pods()
        return {"kube_scheduler_s": end_s - start_s}

    def pods(self, gpus, **options):
        self.batches += 1
        pods = [pod(f"batch-{self.batches}-{number}", gpus, **options) for number in range(self.count)]
        return [item | {"metadata": item["metadata"] | {"namespace": "default"}} for item in pods]

    def check_claims(self):
        claims = {claim["metadata"]["name"]: claim for claim in self.api.list(DRA, "ResourceClaim", "default")}
        devices = set()
        for bound in self.api.list("v1", "Pod", "default"):
            claim = claims[bound["status"]["extendedResourceClaimStatus"]["resourceClaimName"]]
            results = claim["status"]["allocation"]["devices"]["results"]
            assert [result["pool"] for result in results] == [bound["spec"]["nodeName"]] * 8, claim
            devices |= {(result["pool"], result["device"]) for result in results}
        assert len(devices) == 8 * self.count, "two pods have the same GPU"

    def delete_pods(self):
        self.api.request("DELETE", collection("v1", "Pod", "default"), {"gracePeriodSeconds": 0})
        wait("the claims to disappear", lambda: not self.api.list(DRA, "ResourceClaim", "default", "limit=1"), 300)

    def in_parallel(self, write, items):
        remaining = iter(items)

        def write_some(_):
            with closing(self.api.connect()) as connection:
                return [write(item, connection) for item in remaining]

        with ThreadPoolExecutor(CONCURRENCY) as pool:
            return [result for results in pool.map(write_some, range(CONCURRENCY)) for result in results]


@dataclass(frozen=True)
class Write:
    target: str
    is_accepted: bool
    unix_s: float


class Audit:
    """The part of the audit log that follows the creation of this object."""

    def __init__(self):
        self.offset = AUDIT_LOG.stat().st_size

    def writes(self, user):
        with AUDIT_LOG.open("rb") as log:
            log.seek(self.offset)
            events = [json.loads(line) for line in log if line.endswith(b"\n")]
        return [
            Write(
                f"{event['objectRef']['resource']}/{event['objectRef'].get('subresource', '')}",
                event["responseStatus"]["code"] < 300,
                datetime.fromisoformat(event["stageTimestamp"]).timestamp(),
            )
            for event in events
            if event["user"]["username"] == user
        ]

    def last_binding_s(self, user, pods):
        def last():
            # Parsing the log while it grows would take CPU time from the measured programs.
            wait_for_quiet(1)
            times = [
                write.unix_s for write in self.writes(user) if write.target == "pods/binding" and write.is_accepted
            ]
            return len(times) == pods and max(times)

        return wait(f"{user} to bind {pods} pods", last, 300)


def wait_for_quiet(seconds):
    wait("the writes to stop", lambda: time.time() - AUDIT_LOG.stat().st_mtime > seconds, 300)


if __name__ == "__main__":
    main()
