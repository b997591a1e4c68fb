#!/usr/bin/env bash
# Writes the fixture in this directory. Usage: make.sh BINARY, where BINARY is a build of release 0.3.0.
#
# data.tar.xz has the data directory of the only replica (`data`), a backup (`backup`) and the key of the secrets
# (`secret.key`). seen.json has the release's own answers about them.
set -euo pipefail
rowen=$(realpath "$1")
here=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d)
cd "$work"
cp "$rowen" rowen # The engine's command is stored, so it should not name the caller's directories.

export ROWEN_ADDR=${ROWEN_ADDR:-127.0.0.1:7077}
env -i PATH="$PATH" "$rowen" dev --nodes 4 --data dev --listen "$ROWEN_ADDR" --node-lease-ms 10000 \
  --ready-file ready >dev.log 2>&1 &
dev=$!
trap 'kill $dev ${step:-} 2>/dev/null || true; wait; rm -rf "$work"' EXIT

wait_until() {
  for _ in {1..600}; do
    if "$@" >/dev/null 2>&1; then return; fi
    sleep 0.1
  done
  echo "timed out: $*" >&2
  exit 1
}
prints() { "$rowen" -o json "${@:2}" | grep "$1"; }
is() { prints "^  \"state\": *\"$3\"" "$1" show "$2"; }
ok() { "$rowen" "$@" </dev/null >/dev/null || [[ $? == 3 ]]; } # 3: the job is queued.
refusals() { "$rowen" audit export | grep -c '"outcome":"refused' || true; }
# Runs a command that must reach the log and be rejected there.
rejected() {
  local before
  before=$(refusals)
  if "$rowen" "$@" </dev/null >/dev/null || (($(refusals) == before)); then
    echo "not rejected by the state machine: $*" >&2
    exit 1
  fi
}
wait_until test -e ready

# A health policy, with a check that takes one node out of service.
cat >health.yaml <<'END'
max_drained: 2
checks:
  - { name: before, command: "true", when: [prolog] }
  - { name: after, command: "true", when: [epilog] }
  - { name: fans, command: 'test $ROWEN_NODE != node4 || { echo stopped; exit 2; }', when: [periodic] }
END
ok health set health.yaml
wait_until prints stopped node history node4
ok node trust node1

# Steps: job 1 has finished, and job 2 still runs one.
ok submit --name finished -n 2 -g 2 --set notice=1s -- sleep 600
wait_until is job finished running
ok step --job finished --name both --nodes 2 --tasks 4 --gpus-per-task 1 -- true
"$rowen" step --job finished --name fails -- sh -c 'exit 9' </dev/null || [[ $? == 9 ]]
rejected step --job finished --gpus-per-task 7 -- true
ok exec finished -- true
ok cancel finished
wait_until is job finished cancelled
ok submit --name running -g 1 --set notice=1s -- sleep 600
wait_until is job running running
"$rowen" step --job running --name endless -- sleep 600 </dev/null >/dev/null 2>&1 &
step=$!
wait_until prints endless job show running

# A hosted model, API keys and token usage.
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
ok model price tiny --input 1000 --output 2000 --cached 100 --flex-discount 50
ok model ration tiny --tpm 100000
ok buyer set acme --credit 1000
"$rowen" key create app --tenant acme --tpm 50000 --budget 50/day >app.key
"$rowen" key create old --tenant acme --model tiny >old.key
rejected key create app --tenant acme
rejected key create lost --tenant nobody
gateway=$(python3 -c 'import json; print(json.load(open("ready"))["gateway"])')
chat() {
  curl --fail --silent --noproxy '*' "$gateway/v1/chat/completions" --header "Authorization: Bearer $(<"$1.key")" \
    --json "{\"model\": \"tiny\", \"max_tokens\": 10, \"messages\": [{\"role\": \"user\", \"content\": \"Hello\"}]${2:-}}"
}
wait_until chat app
chat app ', "stream": true' >/dev/null
wait_until chat old
for output_tokens in 20 10; do wait_until prints "\"count\": *$output_tokens," invoice --tenant acme; done
ok key set app --tenant acme --rpm 600
ok key revoke old --tenant acme

"$rowen" -o json cluster backup backup >backup.json
"$rowen" -o json invoice --tenant acme >invoice.json
"$rowen" -o json key list --all >keys.json
"$rowen" -o json health get >health.json
for id in 1 2; do "$rowen" -o json job show $id; done >jobs.json
"$rowen" audit export >audit
kill $dev
wait $dev

mv dev/state data
mv dev/secret.key .
python3 - "$rowen" >"$here/seen.json" <<'END'
import json, re, subprocess, sys
from pathlib import Path
from typing import Any

def replay(*flags: str) -> Any:
    return json.loads(subprocess.check_output([sys.argv[1], "replay", "-o", "json", "--data", "data", *flags]))

def parse(text: str) -> Any:
    """Drops the messages, which a later release may reword, and the amounts that depend on today's date."""
    dropped = ("reason", "what", "spent_today_micros", "spent_month_micros")
    return json.loads(text, object_hook=lambda fields: {k: v for k, v in fields.items() if k not in dropped})

seen = {name: parse(Path(f"{name}.json").read_text()) for name in ["invoice", "keys", "health"]}
seen["secrets"] = {name: Path(f"{name}.key").read_text().strip() for name in ["app", "old"]}
seen["jobs"] = parse("[" + re.sub(r"\n}\n{", "},{", Path("jobs.json").read_text()) + "]")
seen["audit"] = Path("audit").read_text().splitlines()
seen["replay"] = replay()
index = json.loads(Path("backup.json").read_text())["index"]
seen["backup"] = {"index": index, "state_hash": replay("--until", str(index))["state_hash"]}
json.dump(seen, sys.stdout, indent=1)
print()
END
tar -c data backup secret.key | xz -9 >"$here/data.tar.xz"
