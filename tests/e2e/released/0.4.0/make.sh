#!/usr/bin/env bash
# Writes the fixture in this directory. Usage: make.sh BINARY, where BINARY is a build of release 0.4.0. It needs
# libfaketime. Do not run it in the first two hours of a month (UTC).
#
# data.tar.xz has the data directory of the only replica (`data`), a backup (`backup`), the key of the secrets
# (`secret.key`) and the batch store (`batches`). seen.json has the release's own answers about them.
set -euo pipefail
rowen=$(realpath "$1")
here=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d)
cd "$work"
cp "$rowen" rowen # The engine's command is stored, so it should not name the caller's directories.
export ROWEN_ADDR=${ROWEN_ADDR:-127.0.0.1:7077}
trap 'kill $dev 2>/dev/null || true; wait; rm -rf "$work"' EXIT

wait_until() {
  for _ in {1..300}; do
    if "$@" >/dev/null 2>&1; then return; fi
    sleep 0.3
  done
  echo "timed out: $*" >&2
  exit 1
}
prints() { "$rowen" -o json "${@:2}" | grep "$1"; }
ok() { "$rowen" "$@" </dev/null >/dev/null || [[ $? == 3 ]]; } # 3: the job is queued.
field() { python3 -c 'import json, sys; print(json.load(sys.stdin)[sys.argv[1]])' "$1"; }
# start [VARIABLE=VALUE]...
start() {
  rm -f ready
  env -i PATH="$PATH" "$@" "$rowen" dev --nodes 2 --data dev --listen "$ROWEN_ADDR" --node-lease-ms 10000 \
    --ready-file ready >>dev.log 2>&1 &
  dev=$!
  wait_until test -e ready
}
stop() { kill $dev && wait $dev; }

# The billing store. A segment needs 8,192 records, and a record is written only after its hour. The cluster therefore
# starts two hours in the past, and receives a gateway's report about 8,200 keys of two buyers.
libraries=(/usr/lib/*/faketime/libfaketimeMT.so.1)
past=(LD_PRELOAD="${libraries[0]}" FAKETIME=-2h DONT_FAKE_MONOTONIC=1)
start "${past[@]}"
env "${past[@]}" "$rowen" model price tiny --input 1000 --output 2000 --flex-discount 50
for buyer in acme bulk; do env "${past[@]}" "$rowen" buyer set $buyer --credit 1000; done
python3 - >report <<'END'
import sys, time

def varint(n: int) -> bytes:
    return bytes([n]) if n < 128 else bytes([n & 127 | 128]) + varint(n >> 7)

def message(*fields: tuple[int, int | bytes]) -> bytes:
    return b"".join(
        varint(tag << 3) + varint(value) if isinstance(value, int) else varint(tag << 3 | 2) + varint(len(value)) + value
        for tag, value in fields
    )

def token_use(n: int) -> bytes:
    counts = message((1, 1), (2, 6), (4, 1 + n % 10))
    return message((1, 1000 + n), (2, b"acme" if n < 3 else b"bulk"), (3, b"tiny"), (4, n % 2), (5, counts))

request = message((1, b"recorded"), (2, 1), (3, int(time.time() * 1000)), *((4, token_use(n)) for n in range(8200)))
sys.stdout.buffer.write(b"\0" + len(request).to_bytes(4, "big") + request)
END
curl --fail --silent --noproxy '*' --http2-prior-knowledge --header 'Content-Type: application/grpc' \
  --data-binary @report "http://$ROWEN_ADDR/rowen.v1.GatewayService/ReportTokens" >/dev/null
stop
start
wait_until compgen -G 'dev/state/blobs/*'

# Roles: job 1 has finished, and job 2 still runs, with an extra replica that has restarted. Its time limit keeps a
# replica that opens the data later from advancing the clock until the batches expire.
cat >roles.yaml <<'END'
until: train
notice: 1s
time_limit: 10h
roles:
  - { name: head, resources: { gpus: 0, cpus: 1 }, command: sleep 600 }
  - { name: train, after: head, replicas: 2, max_replicas: 3, resources: { gpus: 2 }, command: sleep $DURATION }
END
has_replicas() { [[ $(prints '"state": *"running"' job replicas running | wc -l) == 4 ]]; }
ok submit roles.yaml --name finished --env DURATION=1 --wait
ok submit roles.yaml --name running --env DURATION=600
wait_until has_replicas
ok job requeue "$("$rowen" -o json job show running | field id)_train_2"
wait_until prints '"attempt": *2' job replicas running
wait_until has_replicas

# Reserved throughput. The second reservation replaces the first, whose fee becomes a record.
cat >chat.yaml <<END
name: chat
command: [$work/rowen, sim, engine]
resources: { gpus: 1 }
instances: { min: 1, max: 1 }
notice: 1s
readiness: { http: /health, period: 100ms }
serve: { model: tiny, engine: vllm }
END
ok filler deploy chat.yaml
ok buyer set acme --tpm 1M --weight 2
ok model reserve tiny --tenant acme --tpm 50k --per-hour 2
ok model reserve tiny --tenant acme --tpm 100k --per-hour 4

# Batches: one is complete, and the other has two answers and a request that is still running.
"$rowen" key create app --tenant acme >app.key
call() {
  curl --fail --silent --noproxy '*' --header "Authorization: Bearer $(<app.key)" "$(field gateway <ready)/v1/$1" "${@:2}"
}
# batch MILLISECONDS...: submits one request for each time per token, and prints the batch's ID.
batch() {
  for ms in "$@"; do
    printf '{"custom_id": "%s", "method": "POST", "url": "/v1/completions", "body": ' "$ms"
    printf '{"model": "tiny", "prompt": "Hello", "max_tokens": 10, "sim": {"token_interval_ms": %s}}}\n' "$ms"
  done >requests.jsonl
  file=$(call files --form purpose=batch --form file=@requests.jsonl | field id)
  call batches --json "{\"input_file_id\": \"$file\", \"endpoint\": \"/v1/completions\", \"completion_window\": \"24h\"}" | field id
}
wait_until call models
complete=$(batch 1 2 3)
wait_until prints '"status": *"completed"' model batch list --all
output=$(call "batches/$complete" | field output_file_id)
call "files/$output/content" >answers
batch 1 2 60000 >/dev/null
wait_until prints '"completed": *2' model batch list

"$rowen" -o json cluster backup backup >backup.json
"$rowen" -o json invoice --tenant bulk >invoice.json
"$rowen" -o json buyer list >buyers.json
"$rowen" -o json model batch list --all >batches.json
for job in finished running; do "$rowen" -o json job show $job >$job.json; done
"$rowen" usage export --tenant acme >records
"$rowen" audit export >audit
stop

mv dev/state data
mv dev/secret.key "$(find dev -type d -name batches)" .
python3 - "$rowen" "$output" >"$here/seen.json" <<'END'
import json, subprocess, sys
from pathlib import Path
from typing import Any

def replay(*flags: str) -> Any:
    return json.loads(subprocess.check_output([sys.argv[1], "replay", "-o", "json", "--data", "data", *flags]))

def read(name: str) -> Any:
    """Drops the messages, which a later release may reword, and a forecast."""
    dropped = ("reason", "what", "expected_unix_ms")
    text = Path(f"{name}.json").read_text()
    return json.loads(text, object_hook=lambda fields: {k: v for k, v in fields.items() if k not in dropped})

index = read("backup")["index"]
seen = {
    "invoice": {key: read("invoice")[key] for key in ["id", "total_micros"]},
    "buyers": [{key: buyer[key] for key in ["tenant", "reserved"]} for buyer in read("buyers")["buyers"]],
    "records": [json.loads(line) for line in Path("records").read_text().splitlines()],
    "batches": read("batches"),
    "output": {"id": sys.argv[2], "content": Path("answers").read_text()},
    "secret": Path("app.key").read_text().strip(),
    "jobs": [read("finished"), read("running")],
    "audit": Path("audit").read_text().splitlines(),
    "replay": replay(),
    "backup": {"index": index, "state_hash": replay("--until", str(index))["state_hash"]},
}
json.dump(seen, sys.stdout, indent=1)
print()
END
tar -c data backup secret.key batches | xz -9 >"$here/data.tar.xz"
