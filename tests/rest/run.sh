#!/usr/bin/env bash
# Sends requests that Schemathesis generates from /openapi.json to a local cluster. Fails on a server error, and on a
# response that does not match its schema.
#
#   ROWEN=target/debug/rowen tests/rest/run.sh [EXAMPLES_PER_OPERATION] [SEED]
#
# ROWEN_CI_CACHE keeps what is installed.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
rowen=$(realpath "${ROWEN:-$here/../../target/release/rowen}")
venv=${ROWEN_CI_CACHE:-/tmp/rowen-ci-cache}/schemathesis
[[ -x $venv/bin/pip ]] || python3 -m venv "$venv"
"$venv/bin/pip" install --quiet --disable-pip-version-check schemathesis==4.32.5

work=$(mktemp -d)
cd "$work"
unset ROWEN_TLS ROWEN_TOKEN
# The generated jobs and fillers have random commands. With the nodes cordoned, none of them runs.
"$rowen" dev --nodes 4 --listen 127.0.0.1:0 --data data --ready-file ready.json >dev.log 2>&1 &
dev=$!
trap 'kill "$dev"; wait "$dev" || true; rm -rf "$work"' EXIT
until [[ -s ready.json ]]; do
  kill -0 "$dev" || { cat dev.log; exit 1; }
  sleep 0.2
done
ROWEN_ADDR=$(python3 -c 'import json; print(json.load(open("ready.json"))["addr"])')
export ROWEN_ADDR
url=http://$ROWEN_ADDR

post() {
  curl --silent --show-error --fail-with-body --noproxy '*' --json "$2" "$url/v1/$1"
}
first() {
  "$rowen" node list -o json | python3 -c "import json, sys; print(*(node['$1'] for node in json.load(sys.stdin)['nodes'][:$2]))"
}

# Real resources, so that the schemas of successful responses are checked too.
"$rowen" queue set default --guarantee 8
"$rowen" submit --wait --name finished --gpus 1 -- echo hello
"$rowen" submit --name array --array 1-3 --hold -- true
"$rowen" price set "$(first gpu_model 1)" --kind on-demand --per-gpu-hour 2
"$rowen" buyer set acme --credit 100
quote=$(post quotes '{"gpus": 1, "duration": "1h"}' | python3 -c 'import json, sys; print(json.load(sys.stdin)["quote"]["body"]["quote"])')
"$rowen" lease buy "$quote" --tenant acme
read -ra nodes <<<"$(first name 4)"
post calendar "{\"name\": \"known\", \"nodes\": \"${nodes[3]}\", \"start\": \"+3h\", \"duration\": \"1h\"}"
"$rowen" node cordon "${nodes[@]}"
post fillers '{"name": "known", "model": "m", "instances": {"max": 1}, "value_per_gpu_hour": 1, "resources": {"gpus": 1}, "command": "sleep 600"}'

fuzz() {
  NO_PROXY='*' "$venv/bin/schemathesis" "${config[@]}" run "$url/openapi.json" --no-color --workers 1 \
    --checks not_a_server_error,status_code_conformance,content_type_conformance,response_headers_conformance,response_schema_conformance \
    --header 'Content-Type: application/json' --suppress-health-check all --exclude-operation-id undrain_node "$@"
}

cat >known.toml <<TOML
[parameters]
"path.job" = "1"
"path.lease" = "1"
"path.month" = "current"
"query.tenant" = "acme"
"query.follow" = false

[[operations]]
include-tag = "Nodes"
parameters = { "path.name" = "${nodes[0]}" }

[[operations]]
include-tag = "Queues"
parameters = { "path.name" = "default" }

[[operations]]
include-tag = ["Fillers", "Calendar"]
parameters = { "path.name" = "known" }
TOML
config=(--config-file known.toml)
fuzz --phases fuzzing --mode positive --max-examples 5 --seed "${2:-1}"

# A stream that follows a waiting job never ends.
printf '[parameters]\n"query.follow" = false\n' >any.toml
config=(--config-file any.toml)
fuzz --phases coverage,fuzzing --exclude-operation-id watch_job --max-examples "${1:-10}" --seed "${2:-1}"
