#!/usr/bin/env bash
# Sends requests that Schemathesis generates from /openapi.json to a local cluster. Fails on a server error, and on a
# response that does not match its schema.
#
#   ROWEN=target/debug/rowen tests/rest/run.sh [EXAMPLES_PER_OPERATION] [SEED]
#
# ROWEN_CI_CACHE keeps what is installed. ROWEN_REST_LISTEN sets the cluster's address, which is a free port by default.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
binary=$(realpath "${ROWEN:-$here/../../target/release/rowen}")
examples=${1:-5}
seed=${2:-1}
venv=$(realpath -m "${ROWEN_CI_CACHE:-/tmp/rowen-ci-cache}")/schemathesis
[[ -x $venv/bin/pip ]] || python3 -m venv "$venv"
# The requests that a seed generates depend on these versions.
timeout 300 "$venv/bin/pip" install --quiet --disable-pip-version-check \
  schemathesis==4.32.5 hypothesis==6.179.0 jsonschema-rs==0.60.3

port=$("$here/../../dev/testbed/ports.py" $$)
work=$(mktemp -d)
cd "$work"
unset ROWEN_TLS ROWEN_TOKEN
export NO_PROXY='*' no_proxy='*' PYTHONHASHSEED=0
timeout --kill-after 20 850 "$binary" dev --nodes 4 --listen "${ROWEN_REST_LISTEN:-127.0.0.1:$port}" --data data \
  --ready-file ready.json >dev.log 2>&1 &
dev=$!
trap '[[ $? == 0 ]] || tail -n 20 dev.log; kill "$dev" 2>/dev/null || true; wait "$dev" || true; rm -rf "$work"' EXIT
until [[ -s ready.json ]]; do
  kill -0 "$dev"
  sleep 0.2
done
ROWEN_ADDR=$(python3 -c 'import json; print(json.load(open("ready.json"))["addr"])')
export ROWEN_ADDR
url=http://$ROWEN_ADDR

rowen() {
  timeout 60 "$binary" "$@"
}
api() {
  curl --silent --show-error --fail-with-body --max-time 60 --write-out '\n' "$url/v1/$1" "${@:2}"
}
# pick EXPRESSION: prints a Python expression of `it`, the JSON on standard input.
pick() {
  python3 -c "import json, sys; it = json.load(sys.stdin); print($1)"
}

# Real resources, so that the schemas of successful responses are checked too.
rowen queue set default --guarantee 8
rowen submit --wait --name finished --gpus 1 -- echo hello
rowen submit --name array --array 1-3 --hold -- true
rowen price set "$(api nodes | pick 'it["nodes"][0]["gpu_model"]')" --kind on-demand --per-gpu-hour 2
rowen buyer set acme --credit 100
quote=$(api quotes --json '{"gpus": 1, "duration": "1h"}' | pick 'it["quote"]["body"]["quote"]')
rowen lease buy "$quote" --tenant acme
api calendar --json '{"name": "known", "nodes": "node4", "start": "+3h", "duration": "1h"}'
api fillers --json '{"name": "known", "instances": {"max": 1}, "value_per_gpu_hour": 1, "resources": {"gpus": 1}, "command": "echo ready; exec sleep 850"}'
until [[ $(api fillers/known/logs 2>&1) == *ready* ]]; do
  kill -0 "$dev"
  sleep 0.2
done

# The generated jobs and fillers have random commands and URLs. Nothing starts on a cordoned node, and `undrain_node`,
# the only operation that lifts a cordon, is never sent.
rowen node cordon node{1..4}

# Schemathesis does not read JSON lines by itself. This parses every line, and returns the last one for validation.
cat >hooks.py <<'PYTHON'
import json

import schemathesis


@schemathesis.deserializer("application/x-ndjson")
def last_line(ctx, response):
    values = [json.loads(line) for line in response.content.splitlines()]
    # A download is described as a file, not as a stream of values.
    if "content-disposition" in response.headers:
        return response.content.decode()
    # An empty stream is valid, so substitute a value that every stream allows.
    return values[-1] if values else {"error": {"code": "empty", "message": ""}}
PYTHON

cat >any.toml <<'TOML'
hooks = "hooks"

# Values that are taken from responses contain times, so the requests would differ between runs.
[phases.fuzzing]
extra-data-sources.responses = false
error-feedback.enabled = false

[phases.coverage]
extra-data-sources.responses = false

# A stream that follows a waiting job never ends. A TOML boolean would be sent as `False`.
[parameters]
"query.follow" = "false"
TOML
cat any.toml - >known.toml <<'TOML'
"path.job" = "1"
"path.lease" = "1"
"path.month" = "current"

[[operations]]
include-operation-id = "get_invoice"
parameters = { "query.tenant" = "acme" }

[[operations]]
include-path-regex = "^/v1/nodes/"
parameters = { "path.name" = "node1" }

[[operations]]
include-path-regex = "^/v1/queues/"
parameters = { "path.name" = "default" }

[[operations]]
include-path-regex = "^/v1/(fillers|calendar)/"
parameters = { "path.name" = "known" }
TOML

# fuzz CONFIG OPTION...: omits the operations that could run a random command, or disconnect the agents.
fuzz() {
  timeout --kill-after 10 600 "$venv/bin/schemathesis" --config-file "$1" run "$url/openapi.json" --no-color \
    --checks not_a_server_error,status_code_conformance,content_type_conformance,response_headers_conformance,response_schema_conformance \
    --workers 1 --seed "$seed" --generation-database none --no-shrink --request-timeout 30 --suppress-health-check all \
    --header 'Content-Type: application/json' --header 'Rowen-Read: linearizable' \
    --exclude-operation-id undrain_node --exclude-operation-id set_timing --exclude-operation-id set_health_policy "${@:2}"
}
# Reads come first and deletions last, so that the known resources still exist.
fuzz known.toml --phases fuzzing --mode positive --max-examples 5 --include-method GET
fuzz known.toml --phases fuzzing --mode positive --max-examples "$examples" --exclude-method GET --exclude-method DELETE
fuzz any.toml --phases coverage,fuzzing --exclude-operation-id watch_job --max-examples "$examples"
fuzz known.toml --phases fuzzing --mode positive --max-examples 1 --include-method DELETE
