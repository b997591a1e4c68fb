#!/usr/bin/env bash
# Writes the fixture in this directory. Usage: make.sh BINARY, where BINARY is a build of release 0.2.0.
#
# data.tar.xz has the data directory of the only replica (`data`), a backup (`backup`) and the key of the secrets
# (`secret.key`). seen.json has the release's own answers about them.
set -euo pipefail
rowen=$(realpath "$1")
here=$(cd "$(dirname "$0")" && pwd)
work=$(mktemp -d)
cd "$work"

env -i PATH="$PATH" "$rowen" dev --nodes 4 --data dev --listen "${ROWEN_ADDR:=127.0.0.1:7077}" --node-lease-ms 10000 \
  --ready-file ready >dev.log 2>&1 &
dev=$!
export ROWEN_ADDR
trap 'kill $dev 2>/dev/null || true; wait; rm -rf "$work"' EXIT

wait_until() {
  for _ in {1..600}; do
    if "$@" >/dev/null 2>&1; then return; fi
    sleep 0.1
  done
  echo "timed out: $*" >&2
  exit 1
}
is() { "$rowen" -o json "$1" show "$2" | grep "\"state\": *\"$3\""; }
ok() { "$rowen" "$@" >/dev/null || [[ $? == 3 ]]; } # 3: the job is queued.
quote() { "$rowen" -o json quote "$@" | sed -n 's/.*"quote": *"\([^"]*\)".*/\1/p' | sed -n 1p; }
refusals() { "$rowen" audit export | grep -c '"outcome":"refused' || true; }
# Runs a command that must reach the log and be rejected there.
rejected() {
  local before
  before=$(refusals)
  if "$rowen" "$@" >/dev/null || (($(refusals) == before)); then
    echo "not rejected by the state machine: $*" >&2
    exit 1
  fi
}
wait_until test -e ready

# Queues, reservations, tokens and nodes.
ok queue set lab --tenant lab --guarantee 8 --limit 16 --user-limit 16 --max-priority 500
ok queue set team --parent lab
ok calendar reserve night --queue team --shape 1xnode --start +3h --for 1h
ok token create ada --role submitter --user ada
rejected queue remove nowhere
rejected queue remove lab
rejected queue remove team
rejected queue set orphan --parent nowhere
rejected queue set lab --parent team
rejected queue set greedy --guarantee-shape 9xnode
rejected calendar reserve night --queue team --shape 1xnode --start +5h --for 1h
rejected calendar reserve huge --queue lab --shape 9xnode --start +5h --for 1h
rejected calendar cancel nothing
rejected token create ada --role viewer
rejected token remove nobody
rejected node forget node1 --i-checked
rejected fabric health set down gpu:node1/63
rejected fabric health set down rail:node1/nowhere
rejected cluster remove 1

# Secrets, arrays and dependencies.
echo hunter2 | ok secret set hf
echo unused | ok secret set old
ok secret remove old
ok submit --name secret --set env.TOKEN.secret=hf --wait -- true
ok submit --name sweep --array 1-5:2%2 -g 1 -- sh -c 'exit $((ROWEN_ARRAY_INDEX == 3))'
wait_until is job sweep failed
held=$("$rowen" submit --parsable --name held --array 1-100 --hold -- true)
ok submit --name after --after ok:held -- true
ok submit --name running -g 8 -t 1h --set notice=1s -- sleep 600
wait_until is job running running
ok cancel "${held}_7"
ok job set held --priority 7
rejected secret remove old
rejected submit --name no-secret --set env.TOKEN.secret=old -- true
rejected submit --name no-queue --queue nowhere -- true
ok submit --name urgent --queue team --set tenant=lab --hold -- true
rejected job requeue after
rejected job hold running
rejected job signal after HUP
rejected job set after --queue nowhere
rejected job hold "${held}_7"

# Fillers.
cat >web.yaml <<'END'
name: web
command: sleep 600
resources: { gpus: 1 }
instances: { max: 1 }
warm_up: 0s
notice: 1s
END
ok filler deploy web.yaml
wait_until is filler web ready
rejected filler promote web
rejected filler rollback web
rejected filler deploy web.yaml --canary
rejected filler deploy web.yaml --set env.TOKEN.secret=old

# Leases: one has ended, one is active, and one is planned.
ok market set --hand-over 1s --hand-back 1s
ok price set H100 --kind spot --per-gpu-hour 1.39 --notice 1s
ok price set H100 --kind on-demand --per-gpu-hour 3.67
ok price set H100 --kind reserved --per-gpu-hour 2.5 --discount 30d=10%
ok buyer set acme --credit 1000
ok buyer set poor --credit 1
ok buyer set picky --credit 1000 --kinds spot
ok lease buy "$(quote --shape 1xnode --for 1h --kind spot)" --tenant acme --name short
wait_until is lease 1 active
ok lease end 1
wait_until is lease 1 ended
on_demand=$(quote --shape 1xnode --for 1h --kind on-demand)
rejected lease buy "$on_demand" --tenant poor
rejected lease buy "$on_demand" --tenant picky
rejected lease buy "$on_demand" --tenant nobody
ok lease buy "$on_demand" --tenant acme --name eval --tag team=vision
wait_until is lease 2 active
ok lease extend 2 --for 10m
ok lease buy "$(quote --shape 1xnode --for 1h --kind reserved --start +9h)" --tenant acme
ok buyer paid acme 1 --reason transfer
ok buyer correct acme 2 --reason support
rejected lease end 1
rejected buyer paid nobody 1 --reason transfer

"$rowen" -o json cluster backup backup >backup.json
"$rowen" -o json job history --tasks --name sweep >tasks.json
"$rowen" -o json lease show 1 >lease.json
"$rowen" -o json secret list >secrets.json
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
    """Drops the messages, which a later release may reword."""
    return json.loads(text, object_hook=lambda fields: {k: v for k, v in fields.items() if k not in ("reason", "what")})

seen = {name: parse(Path(f"{name}.json").read_text()) for name in ["tasks", "lease", "secrets"]}
seen["jobs"] = parse("[" + re.sub(r"\n}\n{", "},{", Path("jobs.json").read_text()) + "]")
seen["audit"] = Path("audit").read_text().splitlines()
seen["replay"] = replay()
index = json.loads(Path("backup.json").read_text())["index"]
seen["backup"] = {"index": index, "state_hash": replay("--until", str(index))["state_hash"]}
json.dump(seen, sys.stdout, indent=1)
print()
END
tar -c data backup secret.key | xz -9 >"$here/data.tar.xz"
