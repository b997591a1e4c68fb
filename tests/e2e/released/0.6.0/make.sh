#!/usr/bin/env bash
# Writes the fixture in this directory. Usage: make.sh BINARY, where BINARY is a build of release 0.6.0. Run it as root.
# The replica listens on $ROWEN_ADDR.
#
# data.tar.xz has the data directory of the only replica (`data`), a backup (`backup`), the key of the secrets
# (`secret.key`) and the directory of n1's agent after a power failure (`agent`). seen.json has the release's own answers
# about them.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=tests/e2e/released/common.sh
. "$here/../common.sh"
export ROWEN_TLS=$work/tls/operator

head -c 32 /dev/urandom | base64 | install -m 600 /dev/stdin secret.key
# With this heartbeat timeout, the nodes are still up when snapshot.sh has finished.
cat >serve.toml <<END
listen = "$ROWEN_ADDR"
data = "$work/data"
tls = "$work/tls"
secret_key = "$work/secret.key"
[timing]
node_lease_ms = 600000
END
start replica "$rowen" serve --bootstrap --config serve.toml
wait_until ok cluster wait
hardware='gpu: { model: H100, count: 8, memory_mib: 81920 }, cpus: 8, memory_mib: 8192'
echo "nodes: [{ names: n1, $hardware, labels: { pool: models } }, { names: 'n[2-3]', $hardware }]" >fabric.yaml
ok fabric set fabric.yaml
# A test's agent would probe the recorded ports of its witnesses, which may belong to any program by then.
ok cluster set-timing --witnesses off
# Each agent has its own boot ID, so that a test on this machine never takes the recorded process IDs for live ones.
boot='cat /proc/sys/kernel/random/uuid >"$0.boot" && mount --bind "$0.boot" /proc/sys/kernel/random/boot_id && "$@"; exit'
for node in n1 n2 n3; do
  ok cert issue --ca tls --role agent --name $node --out $node-tls
  start $node unshare --pid --mount-proc --kill-child sh -c "$boot" $node "$rowen" agent --server "$ROWEN_ADDR" \
    --tls $node-tls --node $node --dir "$work/$node" --addr 127.0.0.1 --simulate-gpus 8 --no-cgroup
done
ok cluster wait --nodes 3
ok cluster set-timing --default-tolerance 30s --default-failure-notice 5s --default-keep-warm off

# Alice's first job uses a part of her budget, so the second one waits. The first also fills the node's cache.
ok queue set default --checkpoint-on-notice-gpus 2
ok queue set students --user-limit 4 --max-running 8 --user-max-running 2 --max-submitted 50 --user-max-submitted 5 \
  --max-job-gpus 4 --max-job-nodes 1 --budget 100/total --user-budget 20/total --for-user alice:job-gpus=2,budget=1/total
ok queue set lab --budget 5000/quarter --user-budget 500/month --over-budget borrow
alice=$("$rowen" token create alice --role submitter --user alice)
mkdir origin
echo 'the weights' >origin/weights
start origin python3 -u -m http.server --bind 127.0.0.1 --directory origin 0
wait_until grep -q 'port [0-9]' origin.log
cat >cached.json <<END
{"command": "cat \$ROWEN_CACHE/weights", "working_dir": "/", "resources": {"gpus": 1}, "cache": [{"name": "weights",
  "from": "$(grep -o 'http://[^)]*' origin.log)weights", "sha256": "$(sha256sum <origin/weights | cut -d' ' -f1)"}]}
END
ROWEN_TOKEN=$alice ok submit cached.json --name first --queue students --nodes n1 -t 1h --wait
ROWEN_TOKEN=$alice submit --name second --queue students --nodes n1 --set working_dir=/ -g 1 -t 1h -- true
wait_until prints job_limit job show second

# A model with an alias, an active buyer, a suspended buyer and a closed one.
cat >chat.yaml <<END
name: chat
command: [$rowen, sim, engine]
resources: { gpus: 1 }
nodes: { labels: [{ key: pool, in: [models] }] }
instances: { min: 1, max: 1 }
warm_up: 1s
notice: 1s
readiness: { http: /health, period: 100ms }
serve: { model: tiny, engine: vllm }
END
ok filler deploy chat.yaml
ok model price tiny --input 1000 --output 2000
ok model alias latest tiny
for buyer in acme late gone; do
  ok buyer set $buyer --credit 100
  "$rowen" key create app --tenant $buyer >$buyer.key
done
ok cert issue --ca tls --role gateway --name g1 --out gateway-tls
start gateway "$rowen" gateway --addr "$ROWEN_ADDR" --tls gateway-tls --listen 127.0.0.1:0 --data-dir gateway
ask() {
  curl --fail --silent --noproxy '*' --header "Authorization: Bearer $(<"$1.key")" "$(<gateway/address)/v1/completions" \
    --json '{"model": "latest", "prompt": "Hello", "max_tokens": 10}'
}
wait_until test -s gateway/address
for buyer in acme late; do
  wait_until ask $buyer
  wait_until prints token_type invoice --tenant $buyer
done
stop gateway
ok filler remove chat --yes
ok buyer suspend late --yes
ok buyer close gone --yes

# One job runs until the power fails. The other has lost a node, and keeps the GPUs of the second.
submit --name running --nodes n1 --set working_dir=/ -g 1 --failure-notice 2s --checkpoint-resets-restarts -- \
  sh -c 'echo "attempt $ROWEN_ATTEMPT"; exec sleep 600'
submit --name kept --nodes 'n[2-3]' -n 2 -g 8 -- sleep 600
for job in running kept; do wait_until prints '"state": *"running"' job show $job; done
ok job set running --restarts 3
ok node drain n3 -m fans --yes
wait_until prints keeps_gpus job show kept

"$rowen" audit export >audit.jsonl
"$rowen" -o json cluster backup backup >backup.json
for job in first second running kept; do "$rowen" -o json job show $job >$job.json; done
"$rowen" -o json queue show students >students.json
"$rowen" -o json queue show lab >lab.json
"$rowen" -o json queue limits students --all-users >limits.json
"$rowen" -o json model list >models.json
"$rowen" -o json buyer list >buyers.json
"$rowen" -o json invoice --tenant late >invoice.json
"$rowen" -o json cluster status >cluster.json
"$rowen" usage export --tenant acme >records
stop replica
for node in n1 n2 n3; do kill -KILL "${pids[$node]}"; done
wait_until flock --nonblock n1/lock true

mv n1 agent
python3 - "$rowen" >"$here/seen.json" <<'END'
import json, subprocess, sys
from pathlib import Path
from typing import Any

def replay(*flags: str) -> Any:
    return json.loads(subprocess.check_output([sys.argv[1], "replay", "-o", "json", "--data", "data", *flags]))

def read(name: str, *dropped: str) -> Any:
    """Drops the keys whose values change with time, or that a later release may reword."""
    text = Path(f"{name}.json").read_text()
    return json.loads(text, object_hook=lambda fields: {k: v for k, v in fields.items() if k not in dropped})

index = read("backup")["index"]
seen = {
    "students": read("students", "spent_gpu_ms"),
    "lab": read("lab"),
    "limits": read("limits", "index"),
    "models": read("models"),
    "buyers": read("buyers", "billed_micros"),
    "invoice": {key: read("invoice")[key] for key in ("id", "total_micros")},
    "records": [json.loads(line) for line in Path("records").read_text().splitlines()],
    "timing": read("cluster", "since_index", "settling")["timing"],
    "secrets": {buyer: Path(f"{buyer}.key").read_text().strip() for buyer in ("acme", "late", "gone")},
    "cached": read("cached"),
    "jobs": [read(job, "reason", "what") for job in ("first", "second", "running", "kept")],
    "audit": Path("audit.jsonl").read_text().splitlines(),
    "replay": replay(),
    "backup": {"index": index, "state_hash": replay("--until", str(index))["state_hash"]},
}
json.dump(seen, sys.stdout, indent=1)
print()
END
# The file `machine` identifies the computer that ran this script.
tar -c --owner=0 --group=0 --exclude=agent/machine data backup secret.key agent | xz -9 >"$here/data.tar.xz"
"$here/../snapshot.sh" "$rowen"
