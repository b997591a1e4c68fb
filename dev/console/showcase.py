"""A development cluster that has something to show on every page of the console."""

import contextlib
import json
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from pathlib import Path

from clusters import Cluster, until

from dev.testbed import ACCEPTED, ROWEN

FABRIC = """
site: lab
spines: spine[1-4]
leafs:
  - {names: "leaf-a[0-3]", spines: "spine[1-4]"}
  - {names: "leaf-b[0-3]", spines: "spine[1-4]"}
  - {names: "leaf-c[0-3]", spines: "spine[1-4]"}
nodes:
  - names: node[101-104,201-204]
    rack: rack[1-2]
    leafs: leaf-a[0-3]
    <<: &h100 {gpu: {model: H100, count: 8, memory_mib: 81559}, cpus: 192, memory_mib: 2097152}
  - names: node[301-304,401-404]
    rack: rack[3-4]
    leafs: leaf-b[0-3]
    <<: *h100
  - names: node[501-504,601-604]
    rack: rack[5-6]
    nvlink_domain: nvl[5-6]
    leafs: leaf-c[0-3]
    gpu: {model: GB200, count: 4, memory_mib: 189471}
    cpus: 144
    memory_mib: 983040
"""
TRAIN = (
    'for step in $(seq 100 100 1200); do echo "step $step  loss 2.$((999 - step / 2))  tokens/s 41250"; done; '
    "exec sleep 1d"
)
MODEL = "llama-70b"


@contextlib.contextmanager
def development(directory: Path, *options: str) -> Iterator[Cluster]:
    """Runs `rowen dev` with these options."""
    with Cluster(directory) as cluster:
        cluster.start_dev("--node-lease-ms", 30000, "--heartbeat-ms", 1000, *options)
        yield cluster


@contextlib.contextmanager
def empty(directory: Path, settings: str = "") -> Iterator[Cluster]:
    """One replica without nodes. `settings` are added to its configuration file."""
    with Cluster(directory) as cluster:
        address = cluster.addresses[0]
        cluster.write("replica0.toml", f'data = "data"\nlisten = "{address}"\nbootstrap = true\n{settings}')
        cluster.serve(address)
        cluster.leader()
        yield cluster


@contextlib.contextmanager
def busy(directory: Path) -> Iterator[Cluster]:
    """24 nodes with faults, queues, jobs in every state, a lease, a reservation, fillers and a hosted model."""
    (directory / "fabric.yaml").write_text(FABRIC)
    with development(directory, "--fabric", "fabric.yaml") as cluster:
        _add_faults(cluster)
        _add_jobs(cluster)
        _add_sales(cluster)
        deploy_model(cluster)
        _deploy(cluster, "embeddings", 4, ["sleep", "1d"])
        _call_model(cluster)
        yield cluster


def pages(cluster: Cluster) -> dict[str, str]:
    """Returns a name and a path below /console/ for every page that the cluster's operator can open."""
    names = ("fleet", "health", "jobs", "submit", "queues", "timeline", "models", "market", "sign-in")
    added = "idle reservations prices earnings tokens playground batches requests prices/gpu prices/model".split()
    added += ["health/rules", "usage", "activity", "teams"]
    forms = [f"new-{kind}" for kind in ("queue", "reservation", "check", "buyer", "token", "join-token", "key")]
    paths = {name.replace("/", "-"): name for name in (*names, *added)}
    paths |= {"overview": "", "quote": "quote?gpus=8", "jobs-no-match": "jobs?q=missing", "not-found": "jobs/999"}
    if not cluster.client().jobs():
        return paths
    ids = {job["spec"]["name"]: job["id"] for job in reversed(cluster.json("job", "list", "--all")["jobs"])}
    paths |= {name: name for name in forms}
    return paths | {
        "fleet-owner": "fleet?color=owner",
        "fleet-health": "fleet?color=health",
        "fleet-block": "fleet?level=block&node=node501",
        "node": "nodes/node403",
        "node-drained": "nodes/node404",
        "drain": "nodes/node101/drain",
        "job-running": f"jobs/{ids['pretrain-70b']}",
        "job-waiting": f"jobs/{ids['pretrain-8b']}",
        "job-failed": f"jobs/{ids['tokenize']}",
        "job-array": f"jobs/{ids['sweep']}",
        "job-search": f"jobs/{ids['pretrain-70b']}/search?q=step+1200",
        "job-edit": f"jobs/{ids['pretrain-70b']}/edit",
        "job-copy": f"jobs/{ids['tokenize']}/copy",
        "job-terminal": f"jobs/{ids['notebook']}/terminal",
        "idle": "idle?for=1s",
        "members": "members/acme",
        "members-invite": "members/acme/invite",
        "team": "teams/speech",
        "team-edit": "teams/speech/edit",
        "team-members": "teams/speech/members",
        "queue-edit": "queues/product/edit",
        "queue-remove": "queues/product/remove",
        "check-edit": "checks/ecc/edit",
        "node-failing": "nodes/node604",
        "runbook": "runbooks/a-replica-is-gone",
        "model": f"model?name={MODEL}",
        "filler": "fillers/llama",
        "filler-scale": "fillers/llama/scale",
        "key": "keys/1",
        "key-edit": "keys/1/edit",
        "buyer": "buyers/acme",
        "buyer-edit": "buyers/acme/edit",
        "buyer-adjust": "buyers/acme/adjust",
        "lease": "leases/1",
        "lease-extend": "leases/1/extend",
        "lease-keys": "leases/1/keys",
        "invoice": "invoice?buyer=acme",
    }


def submit(cluster: Cluster, name: str, options: str, script: str = TRAIN, state: str = "running") -> int:
    """Submits a shell script, waits until the job is in this state, and returns its ID."""
    words = ["submit", "--parsable", "--name", name, *options.split(), "--", "sh", "-c", script]
    job = int(cluster.run(*words, good=ACCEPTED))
    until(lambda: cluster.json("job", "show", job)["state"] == state)
    return job


def open_market(cluster: Cluster, *buyers: str) -> None:
    """Offers all idle H100 GPUs to these buyers, at $3.20 for each GPU-hour."""
    cluster.run("price", "set", "H100", "--kind", "on-demand", "--per-gpu-hour", "3.20")
    cluster.run("market", "set", "--forecast", "false")
    for buyer in buyers:
        cluster.run("buyer", "set", buyer, "--credit", "50000")


def set_load(cluster: Cluster, node: str, percent: int | None) -> None:
    """Sets the utilization of a node's simulated GPUs, or restores the default."""
    lines = "" if percent is None else "".join(f"{gpu} {percent}\n" for gpu in range(8))
    (cluster.directory / "data/nodes" / node / "gpu-loads").write_text(lines)


def batch_lines(count: int, max_tokens: int = 5) -> str:
    body = {"model": MODEL, "messages": [{"role": "user", "content": "Hello"}], "max_tokens": max_tokens}
    line = {"method": "POST", "url": "/v1/chat/completions", "body": body}
    return "".join(json.dumps({"custom_id": f"r{number}", **line}) + "\n" for number in range(count))


def deploy_model(cluster: Cluster, token_interval_ms: int = 1) -> None:
    engine = [ROWEN, "sim", "engine", "--token-interval-ms", str(token_interval_ms)]
    cluster.run("model", "price", MODEL, "--input", "0.60", "--output", "2.40")
    _deploy(cluster, "llama", 8, engine, serve={"model": MODEL, "engine": "vllm"})


def _add_faults(cluster: Cluster) -> None:
    set_load(cluster, "node103", 55)
    set_load(cluster, "node403", 0)
    script = """[ "$ROWEN_NODE" != node604 ] || { echo "GPU 2 has 3 uncorrectable ECC errors"; exit 2; }"""
    check = {"name": "ecc", "command": script, "when": "periodic", "interval": "20s", "on_failure": "warn"}
    cluster.client().api.set_health_policy({"checks": [check]})
    for part, state, reason in (
        ("gpu:node403/5", "down", "Xid 79: the GPU has fallen off the bus"),
        ("rail:node403/leaf-b2", "50%", "symbol errors"),
        ("uplink:leaf-b0/spine1", "down", "cable unplugged"),
    ):
        cluster.run("fabric", "health", "set", state, part, "--reason", reason)
    cluster.run("node", "drain", "node404", "--reason", "replace a power supply")


def _add_jobs(cluster: Cluster) -> None:
    cluster.run("queue", "set", "research", "--guarantee", "48", "--weight", "3")
    cluster.run("queue", "set", "product", "--guarantee", "32", "--limit", "64", "--weight", "2")
    cluster.run("team", "set", "speech", "--members", "ann,bob,@audio", "--leads", "ann", "--budget", "5000/month")
    cluster.run("queue", "set", "students", "--limit", "8", "--parent", "research", "--idle-stop", "2h")
    failure = "echo 'reading shard 17'; echo 'OSError: no space left on device' >&2; exit 1"
    submit(cluster, "tokenize", "--queue product", failure, "failed")
    submit(cluster, "evaluate", "--queue product -g 2", "echo 'accuracy 0.83'", "completed")
    job = submit(cluster, "pretrain-70b", "--queue research -n 6 -g 8 -t 14h --nodes node[101-104,201-204]")
    cluster.run("step", "--job", job, "--name", "check-nccl", "--no-stdin", "--", "true")
    submit(cluster, "reward-model", "--queue research -n 4 -g 4 -t 6h --required nvlink --nodes node[501-504]")
    submit(cluster, "finetune-support", "--queue product -n 2 -g 8 -t 3h --nodes node[301-302]")
    submit(cluster, "notebook", "--queue students -g 2 --nodes node403")
    submit(cluster, "sweep", "--queue students -g 2 -t 2h --array 1-12 --nodes node[402-403]")
    submit(cluster, "pretrain-8b", "--queue research -n 4 -g 8 -t 8h --nodes node[101-104]", state="queued")
    submit(cluster, "export-weights", f"--queue research --after ok:{job}", state="queued")
    submit(cluster, "ablation", "--queue product -g 4 --hold", state="queued")


def _add_sales(cluster: Cluster) -> None:
    open_market(cluster, "acme")
    cluster.client().api.invite_buyer("acme")
    cluster.run("member", "invite", "ann", "--admin", "--tenant", "acme")
    for model, kind, price in (("H100", "spot", "1.40"), ("H100", "reserved", "2.60"), ("GB200", "on-demand", "7.50")):
        cluster.run("price", "set", model, "--kind", kind, "--per-gpu-hour", price)
    leases = cluster.client().leases
    quote = until(lambda: leases.quote(gpus=8, gpu_model="GB200", duration="10h")["quote"])
    leases.buy(quote, tenant="acme", name="benchmarks")
    nightly = "nightly --queue product --nodes node[301-302] --start +8h --for 4h --every 1d"
    cluster.run("calendar", "reserve", *nightly.split())


def _deploy(cluster: Cluster, name: str, gpus: int, command: list[str], **more: object) -> None:
    spec = {"name": name, "instances": {"min": 0, "max": 3}, "value_per_gpu_hour": 1, "warm_up": "1s"}
    file = cluster.directory / "filler.json"
    file.write_text(json.dumps({**spec, "resources": {"gpus": gpus}, "command": command, **more}))
    cluster.run("filler", "deploy", file)


def _call_model(cluster: Cluster) -> None:
    key = cluster.run("key", "create", "production", "--tenant", "acme", "--budget", "50/day")
    gateway = (cluster.directory / "data/gateways/dev/address").read_text().strip()
    body = {"model": MODEL, "messages": [{"role": "user", "content": "Hello"}], "max_tokens": 20}
    headers = {"Authorization": f"Bearer {key}", "Content-Type": "application/json"}
    request = urllib.request.Request(f"{gateway}/v1/chat/completions", json.dumps(body).encode(), headers)

    def is_answered() -> bool:
        with contextlib.suppress(urllib.error.HTTPError), urllib.request.urlopen(request, timeout=60) as response:
            return bool(response.read())
        return False

    # The key and the first instance take a moment to reach the gateway.
    until(is_answered)
    assert all(is_answered() for _ in range(25)), "the gateway rejected a request"
    form = urllib.parse.urlencode({"key": key, "requests": batch_lines(20)}).encode()
    origin = f"http://{cluster.addresses[0]}"
    batch = urllib.request.Request(f"{origin}/console/batches", form, {"Origin": origin})
    urllib.request.urlopen(batch, timeout=60).close()
