#!/usr/bin/env bash
# Uses a small cluster as a script would. `cargo xtask released` runs this in an empty directory and reads the files that
# it leaves: answers/COMMAND, exits, environment-of-* and metrics. $1 is the binary, and $2 is this file's directory.
#
# The release's lists depend on these commands. Add commands, but do not change or remove any.
set -u
rowen=$1
mkdir answers

# ask COMMAND ARGUMENT...: keeps its answer in JSON, and its exit code.
ask() {
  # shellcheck disable=SC2086 # a command may have two words
  "$rowen" -o json $1 "${@:2}" >>"answers/$1" 2>>errors
  echo "$* -> $?" >>exits
}

# wait_until WHAT COMMAND...: at most 20 s.
wait_until() {
  for _ in {1..400}; do
    if "${@:2}" >/dev/null 2>&1; then return; fi
    sleep 0.05
  done
  echo "in 20 s there was not $1" >&2
  exit 1
}
is() { "$rowen" -o json "$1" show "$2" | grep -q "$3"; }

# get PATH: prints the body of the cluster's HTTP response.
get() {
  exec 3<>"/dev/tcp/${ROWEN_ADDR/://}"
  printf 'GET %s HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n' "$1" >&3
  sed '1,/^\r$/d' <&3
}

# What needs no cluster.
echo 'echo said; env | cut -d= -f1 | sort >"$1"' >env.sh
cat >job.yaml <<'END'
name: file
command: [sleep, "600"]
resources: { gpus: 1, gpu_model: H100 }
time_limit: 1h
checkpoint_interval: 1m
topology: { required: site, preferred: node }
END
cat >filler.yaml <<'END'
name: chat
model: small
command: sh env.sh environment-of-a-filler; sleep 600
resources: { gpus: 1 }
instances: { max: 1 }
value_per_gpu_hour: 1
notice: 1s
evictions_per_hour: 60
readiness: { exec: [test, -s, environment-of-a-filler], period: 50ms }
END
cat >fabric.yaml <<'END'
site: lab
spines: s1
leafs: [{ names: l1, spines: s1 }]
nodes: [{ names: "n[1-3]", rack: r1, leafs: l1, gpu: { model: H100, count: 8, memory_mib: 81920 }, cpus: 8, memory_mib: 65536 }]
END
ask "job validate" job.yaml
ask "filler validate" filler.yaml
ask "fabric check" fabric.yaml
cp "$2/replica.toml" .
ask "cluster init" --config replica.toml
mkdir newer
{
  echo 'renew_certificate = "true"
backups = "backups"
on_job_end = "true"
hand_over = "true"
hand_back = "true"
public_offers = true
public_endpoints = true
secret_key = "secret.key"'
  cat replica.toml
} >newer/replica.toml
(cd newer && "$rowen" cluster init --config replica.toml >/dev/null 2>>../errors)
echo "cluster init with the keys of 0.2.0 -> $?" >>exits
mkdir 0.3.0
{
  echo 'join_tokens = true
on_lease_event = "true"
repair = "true"'
  cat replica.toml
} >0.3.0/replica.toml
(cd 0.3.0 && "$rowen" cluster init --config replica.toml >/dev/null 2>>../errors)
echo "cluster init with the keys of 0.3.0 -> $?" >>exits
ask "cert authority" ca
ask "cert issue" --ca ca --role agent --name n1 --out n1
ask "cert show" n1
ask "version"
ask "submit" --nonsense
ask "status" --addr 127.0.0.1:1

# Since 0.7.0, a gateway serves its metrics only on a separate address.
gateway_metrics=
if "$rowen" dev -h | grep -q -- --gateway-arg; then
  gateway_metrics=127.0.0.1:$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
fi

# The cluster. Nothing of the caller's environment gets into its tasks.
env -i PATH="$PATH" HOME="$PWD" "$rowen" dev --fabric fabric.yaml --data data --listen 127.0.0.1:0 \
  --node-lease-ms 4000 --keep-responses 1h --ready-file ready \
  ${gateway_metrics:+"--gateway-arg=--metrics-listen=$gateway_metrics"} >dev.log 2>&1 &
dev=$!
trap 'kill $dev; wait $dev' EXIT
wait_until "a cluster" test -e ready
ROWEN_ADDR=$(sed 's/.*"addr": *"\([^"]*\)".*/\1/' <(tr -d '\n' <ready))
export ROWEN_ADDR

ask "queue set" default
ask "queue set" lab --tenant lab --guarantee 8 --guarantee-shape 1xnode --limit 16 --model H100=8:16 --lend 4 \
  --weight 2 --order shortest --preempts true --min-run 1s
ask "queue set" other --parent lab
ask "queue list"
ask "queue remove" other
ask "filler deploy" filler.yaml
ask "submit" --name env --gpu-milli 500 --set resources.cpus=2 --set resources.memory=1GiB --wait -- sh env.sh environment-of-a-job
ask "submit" --name fails --wait -- sh -c 'exit 7'
ask "submit" --name work --queue lab --set tenant=lab -n 2 -g 4 -t 1h -- sh -c 'echo said; sleep 600'
"$rowen" submit --name wide -n 9 -g 8 -- sleep 60 >/dev/null 2>&1 # 3, or 0 where the planner is slow
ask "submit" job.yaml --parsable
wait_until "a job that runs" is job work '"state": *"running"'
wait_until "an instance that serves" test -s environment-of-a-filler
ask "job list" --all
ask "queue" --all
ask "job show" work
ask "job show" 1
ask "job show" nobody
ask "job history"
ask "why" wide
ask "why" work
ask "plan" job.yaml
ask "plan" --name big --priority 900 -n 3 -g 8 -- true
ask "logs" 1
ask "node list"
ask "node show" n1
ask "node cordon" n3 -m fans
ask "node drain" n3 -m fans
ask "node undrain" n3
ask "whatif" --drain n1 --submit job.yaml
ask "whatif" --drain n1
ask "fabric show"
ask "fabric health set" down gpu:n3/7 --reason XID
ask "fabric health list"
ask "fabric set" fabric.yaml
ask "filler list"
ask "filler show" chat
ask "filler logs" chat
ask "calendar reserve" night --queue lab --shape 1xnode --start +3h --for 1h --every 1d --keep-empty 5m --evict
ask "calendar reserve" fans --nodes n3 --start +9h --for 1h --evict
ask "calendar"
ask "inventory"
ask "calendar cancel" night
ask "status"
ask "cluster status"
ask "cluster set-timing" --kill 2s
ask "cluster set-clock"
ask "cluster backup" backup
ask "token create" ci --role submitter --tenant lab
ask "token create" ci --role viewer
ROWEN_TOKEN=unknown ask "status"
ask "token list"
ask "token remove" ci
ask "cert revoke" agent/n9
ask "whoami"
ask "audit export"
ask "debug bundle" bundle
ask "job requeue" work
ask "job cancel" wide
get /metrics >metrics
ask "filler drain" chat
ask "filler remove" chat

# Filler rollouts and endpoints, since 0.2.0.
ask "job cancel" work file
sed -e 's/^name:.*/name: web/; s/^command:.*/command: sleep 600/; s/^readiness:.*/warm_up: 0s/' filler.yaml >web.yaml
ask "filler deploy" web.yaml
wait_until "a ready instance" is filler web '"state": *"ready"'
ask "filler endpoints" web
get /v1/fillers/web/endpoints >"answers/GET endpoints"
ask "filler deploy" web.yaml --canary --set env.REVISION=2
ask "filler show" web
ask "filler list"
ask "filler promote" web
ask "filler promote" web
ask "filler rollback" web
ask "filler scale" web 2 --min 1
ask "filler story" web
get /metrics >>metrics
ask "filler remove" web

# Secrets, arrays, dependencies, batch scripts and changes to jobs, since 0.2.0.
echo value | ask "secret set" hf
ask "secret list"
ask "submit" --name secret --set env.TOKEN.secret=hf --wait -- sh -c 'test "$TOKEN" = value'
ask "job show" secret
ask "secret remove" hf
ask "secret remove" hf
printf '#!/bin/sh\n#SBATCH --array=1-3:2%%1 -J sweep --gres=gpu:1\nsh env.sh environment-of-an-array-task\n' >sweep.sbatch
ask "submit" --wait sweep.sbatch
ask "job show" sweep
ask "job history" --tasks --name sweep
ask "submit" --name held --hold --array 1-4 --begin +1h --signal USR1@1m -t 1h --exclude n3 --env A=b sweep.sbatch
ask "submit" --name after --after ok:held --keep-waiting -- true
"$rowen" job script held >/dev/null 2>>errors
echo "job script held -> $?" >>exits
ask "job set" held --priority 7 --time-limit 2h
ask "job release" held
ask "job hold" held
ask "job show" held
ask "job show" after
ask "why" after
ask "queue" --tasks --me --name held --state queued
ask "submit" --name signaled -g 0 -- sh -c 'trap "" HUP; touch trapped; sleep 600'
wait_until "a signal handler" test -e trapped
wait_until "a running job" is job signaled '"state": *"running"'
ask "job signal" signaled HUP
ask "job hold" signaled
ask "cancel" after held signaled
ask "queue set" default --user-limit 16 --max-priority 900
ask "queue list"
ask "token create" ada --role submitter --user ada --for 1h
ask "token list"

# Leases, since 0.2.0.
ask "calendar cancel" fans
ask "queue remove" lab
ask "fabric health set" up gpu:n3/7 --mended
ask "market set" --seller Lab --hand-over 1s --hand-back 1s --floor 0.5 --max-gpus 64
ask "market"
ask "price set" H100 --kind spot --per-gpu-hour 1.39 --notice 1s
ask "price set" H100 --kind on-demand --per-gpu-hour 3.67 --hours 22-6
ask "price set" H100 --kind on-demand --per-gpu-hour 3.67
ask "price set" H100 --kind reserved --per-gpu-hour 2.5 --discount 30d=10%
ask "price list" --all
ask "buyer set" acme --credit 1000 --kinds spot,on-demand,reserved
ask "offers"
ask "quote" --shape 9xnode --for 1h
ask "quote" --shape 1xnode --for 1h --kind on-demand
quote=$("$rowen" -o json quote --shape 1xnode --for 1h --kind on-demand | sed -n 's/.*"quote": *"\([^"]*\)".*/\1/p' | head -n 1)
"$rowen" -o json lease buy "$quote" --tenant acme --name eval --tag team=vision >"answers/lease buy" 2>>errors
echo "lease buy -> $?" >>exits
wait_until "an active lease" is lease 1 '"state": *"active"'
ask "lease show" 1
ask "lease show" 2
ask "lease extend" 1 --for 1h
ask "lease list"
get /metrics >>metrics
ask "lease end" 1
wait_until "an ended lease" is lease 1 '"state": *"ended"'
ask "lease list" --all --tenant acme
ask "buyer paid" acme 1 --reason transfer
ask "buyer correct" acme 2 --reason support
ask "buyer list"
ask "invoice" --tenant acme
ask "usage export"
get /metrics >>metrics

# Sessions, steps and reports, since 0.3.0.
ask "submit" --name host -g 2 -- sleep 600
wait_until "a running job" is job host '"state": *"running"'
# exit_code COMMAND...: keeps only the exit code, for commands that print no JSON.
exit_code() {
  "$rowen" "$@" </dev/null >/dev/null 2>>errors
  echo "$* -> $?" >>exits
}
exit_code exec host -- sh -c 'exit 9'
exit_code exec nobody -- true
exit_code cp env.sh host:copy.sh
exit_code step --job host --name variables --gpus-per-task 1 -- sh env.sh environment-of-a-step
exit_code step --job host -- sh -c 'exit 9'
exit_code run -g 1 -- sh -c 'exit 9'
ask "job show" host
ask "queue list" # A user who has GPUs is always listed.
ask "cancel" host
ask "report" --by queue
ask "fabric get"
ask "fabric diff" fabric.yaml --exit-code
ask "user list"
ask "user release" nobody
ask "join-token list"
ask "slurm install" slurm
printf 'NodeName=n[1-3] Gres=gpu:8\nPartitionName=batch Nodes=n[1-3] Default=YES\n' >slurm.conf
ask "import slurm" slurm.conf --dry-run

# Hosted models, since 0.3.0.
cat >served.yaml <<END
name: served
command: ["$rowen", sim, engine]
resources: { gpus: 1 }
instances: { min: 1, max: 1 }
notice: 1s
readiness: { http: /health, period: 50ms }
serve: { model: tiny, engine: vllm }
END
ask "filler deploy" served.yaml
ask "model price" tiny --input 1000 --output 2000 --cached 100 --flex-discount 50
ask "model ration" tiny --rpm 1000 --tpm 100000
ask "key create" old --tenant acme
ask "key set" old --tenant acme --model tiny --rpm 60 --tpm 1000 --budget 50/day --expires 30d
ask "key revoke" old --tenant acme
key=$("$rowen" key create app --tenant acme 2>>errors)
gateway=$(sed 's|.*"gateway": *"http://\([^"/]*\).*|\1|' <(tr -d '\n' <ready))
# chat: prints the gateway's answer to a chat request, and fails if there is none.
chat() {
  local body='{"model": "tiny", "max_tokens": 2, "messages": [{"role": "user", "content": "Hello"}]}'
  exec 3<>"/dev/tcp/${gateway/://}"
  printf 'POST /v1/chat/completions HTTP/1.0\r\nAuthorization: Bearer %s\r\nContent-Type: application/json\r\n' "$key" >&3
  printf 'Content-Length: %s\r\n\r\n%s' "${#body}" "$body" >&3
  sed '1,/^\r$/d' <&3 | grep choices
}
has_tokens() { "$rowen" -o json invoice --tenant acme | grep -q token_type; }
wait_until "an answer" chat
chat >"answers/POST chat"
wait_until "billed tokens" has_tokens
ask "invoice" --tenant acme
ask "model list"
ask "key list" --all
ask "key show" app --tenant acme
ask "key confirm" --all
ask "filler show" served
ROWEN_ADDR=${gateway_metrics:-$gateway} get /metrics >>metrics
ask "filler restart" served
ask "filler remove" served
ask "tenant export" acme --to export
ask "market close"
ask "market open"

# Health checks, since 0.3.0.
cat >health.yaml <<END
checks:
  - { name: variables, command: [sh, "$PWD/env.sh", "$PWD/environment-of-a-prolog"], when: [prolog] }
  - { name: warns, command: "echo warm; exit 1", when: [periodic] }
END
ask "health set" health.yaml
ask "health get"
ask "submit" --name checked -g 1 --nodes n2 --wait -- true
has_warning() { "$rowen" node history n1 | grep -q warm; }
wait_until "a warning" has_warning
ask "health status"
ask "node history" n1
ask "node trust" n1
ask "health reset"
ask "node test" n3
ask "node repair" n3 --reason fans
get /metrics >>metrics

# Settings, queue policies and saved check output, since 0.4.0.
mkdir 0.4.0
echo 'a passphrase for the backups' >0.4.0/passphrase
{
  echo 'backup_passphrase_file = "passphrase"
mail_program = "/bin/true"'
  cat 0.3.0/replica.toml
} >0.4.0/replica.toml
(cd 0.4.0 && "$rowen" cluster init --config replica.toml >/dev/null 2>>../errors)
echo "cluster init with the keys of 0.4.0 -> $?" >>exits
ask "queue set" policy --max-time 2h --default-time 1h --default-cpus-per-gpu 1 --default-mem-per-gpu 1GiB \
  --default-mem-per-node 1GiB --default-mem-per-cpu 1GiB --allow-accounts default --deny-accounts acme \
  --idle-warn 30m --idle-stop 1h --max-tolerance 1m --replica-value 3
ask "queue show" policy
ask "queue show" nowhere
ask "submit" --queue policy -t 3h -- true
echo fine | ask "health try" --format nagios --exit-code 0 -
echo broken | ask "health try" --format nagios --exit-code 2 -
ask "doctor" --cluster --nodes nowhere

# Roles, idle jobs and dry runs, since 0.4.0.
cat >roles.yaml <<'END'
name: roles
roles:
  - { name: head, resources: { gpus: 0, cpus: 1 }, command: sleep 600 }
  - { name: train, after: head, max_replicas: 2, resources: { gpus: 1 }, command: sh env.sh environment-of-a-role; sleep 600 }
END
"$rowen" submit roles.yaml --queue policy >/dev/null 2>>errors
has_replicas() { [[ $("$rowen" -o json job replicas roles | grep -c '"state": *"running"') == 3 ]]; }
wait_until "three replicas" has_replicas
ask "job show" roles
ask "job replicas" roles
ask "job idle"
get /metrics >>metrics
ask "job cancel" roles --dry-run
ask "job set" roles --replicas train=2
ask "submit" --name tolerant --queue policy --tolerance 30s -g 1 --wait -- true
ask "job show" tolerant

# Buyers' limits, reserved throughput and batches, since 0.4.0.
ask "filler deploy" served.yaml --set name=reserved
wait_until "an answer" chat
ask "buyer set" acme --rpm 600 --tpm 1M --concurrency 64 --weight 2
ask "model reserve" tiny --tenant acme --tpm 100k --per-hour 4 --filler reserved
ask "buyer list"
# call NAME PATH OPTION...: keeps the gateway's answer, and prints its ID.
call() {
  curl --silent --noproxy '*' --header "Authorization: Bearer $key" "http://$gateway/v1/$2" "${@:3}" |
    tee "answers/$1" | sed -n 's/.*"id": *"\([^"]*\)".*/\1/p'
}
echo '{"custom_id": "a", "method": "POST", "url": "/v1/completions", "body": {"model": "tiny", "prompt": "Hi", "max_tokens": 2}}' >batch.jsonl
file=$(call "POST files" files --form purpose=batch --form file=@batch.jsonl)
batch=$(call "GET batch" batches --header 'Content-Type: application/json' \
  --data "{\"input_file_id\": \"$file\", \"endpoint\": \"/v1/completions\", \"completion_window\": \"24h\"}")
is_complete() { call "GET batch" "batches/$batch" && grep '"status": *"completed"' "answers/GET batch"; }
wait_until "a completed batch" is_complete
ask "model batch list" --all --tenant acme
ask "model batch cancel" nothing
ask "model reserve" tiny --tenant acme --off
ask "invoice" --tenant acme
ROWEN_ADDR=${gateway_metrics:-$gateway} get /metrics >>metrics

# Receipts, stored Responses and batch files, since 0.5.0.
call "POST responses" responses --header 'Content-Type: application/json' --dump-header headers \
  --data '{"model": "tiny", "input": "Hello", "max_output_tokens": 2}' >/dev/null
response=$(grep -o '"resp_[^"]*' "answers/POST responses" | head -n 1 | tr -d '"')
call "GET response" "responses/$response" >/dev/null
call "DELETE response" "responses/$response" --request DELETE >/dev/null
request=$(sed -n 's/^x-request-id: \([[:graph:]]*\).*/\1/p' headers)
has_receipt() { call "GET receipt" "receipts/$request" && grep input_tokens "answers/GET receipt"; }
wait_until "a receipt" has_receipt
call "GET receipts" 'receipts?limit=1' >/dev/null
call "GET receipts export" 'receipts/export?format=jsonl' >/dev/null
call "GET openrouter models" openrouter/models >/dev/null
ask "model batch files" --tenant acme
ask "model batch delete-file" nothing
"$rowen" -o json model batch delete-file "$file" --yes >"answers/model batch delete-file" 2>>errors
echo "model batch delete-file -> $?" >>exits
ask "buyer privacy" acme --store-responses off
ask "key set" app --tenant acme --site lab --no-wait on --inference-only on
ask "key show" app --tenant acme

# The variables of replicas that share a node, since 0.5.0. The replicas of the job `roles` share one only by chance.
cat >neighbors.yaml <<'END'
name: neighbors
roles: [{ name: train, replicas: 2, restart: replica, resources: { gpus: 1 }, command: sh env.sh replica-$ROWEN_REPLICA }]
END
ask "submit" neighbors.yaml --nodes n1 --wait
cat replica-[01] >>environment-of-a-role

# Members and payments, since 0.5.0.
ask "buyer set" acme --low-credit 20 --storage 1GiB --batches on
ask "buyer paid" acme 100 --reference wire-1
ask "buyer paid" acme 100 --reference wire-1
ask "buyer paid" acme 101 --reference wire-1
ask "buyer paid" acme -25 --reference refund-1 --refunds wire-1
ask "buyer list"
ask "usage export" --tenant acme
ask "token create" till --role payments --daily-cap 5000
ask "token list"
ask "member invite" ann --admin --tenant acme
curl --silent --noproxy '*' --header 'Sec-Fetch-Site: same-origin' "http://$ROWEN_ADDR/console/sign-in" \
  --data "with=link&$(grep -o 'code=[^"]*' "answers/member invite")" >/dev/null
ask "member invite" bob --tenant acme
ask "member set" bob --admin on --tenant acme
ask "member rotate" ann --tenant acme
ask "member list" --tenant acme
ask "member remove" bob --tenant acme
ask "member remove" nobody --tenant acme

# Sites and power limits, since 0.5.0.
ask "cluster set-timing" --local-witnesses on --local-restarts on
ask "price set" H100 --kind on-demand --per-gpu-hour 2.9 --site lab
ask "price list" --all
ask "job set" roles --any-site
ask "power declare" H100 --host 2.4kW --idle-gpu 80W --busy-gpu 700W
ask "power set" site=lab 1MW
ask "power set" site=lab 500kW --start +3h --for 1h --name grid --ramp 5m
ask "power set" site=lab 1kW --dry-run
ask "power set" site=nowhere 1MW
is_measured() { "$rowen" -o json power | grep -q '"measured_watts": *[0-9]'; }
wait_until "a measured draw" is_measured
ask "power"
get /metrics >>metrics
ROWEN_ADDR=${gateway_metrics:-$gateway} get /metrics >>metrics
ask "power set" site=lab none

# Settings and contexts, since 0.5.0.
mkdir 0.5.0
{
  echo 'partitions = "true"'
  sed 's/^\[timing\]/&\nelection_timeout_ms = 1000\nraft_heartbeat_ms = 100/; s/^\[login\]/&\nuser_claim = "email"/' \
    0.3.0/replica.toml
} >0.5.0/replica.toml
(cd 0.5.0 && "$rowen" cluster init --config replica.toml >/dev/null 2>>../errors)
echo "cluster init with the keys of 0.5.0 -> $?" >>exits
ask "cluster wait" --voters 1 --nodes 1
ask "cluster wait" --voters 3 --timeout 100ms
ask "context set" lab --addr 127.0.0.1:1
ask "context use" lab
ask "context list"
ask "context use" none
ask "context remove" lab
ask "context use" nowhere
ask "guest status"

# Limits and budgets, since 0.6.0.
ask "queue set" students --user-limit 4 --max-running 8 --user-max-running 1 --max-submitted 50 --user-max-submitted 5 \
  --max-job-gpus 4 --max-job-nodes 1 --budget 100/quarter --user-budget 20/month --over-budget borrow \
  --for-user alice:gpus=2,running=2,submitted=3,job-gpus=2,job-nodes=1,budget=5/total --checkpoint-on-notice-gpus 2
ask "queue show" students
ask "submit" --queue students -g 8 -t 1h -- true
ask "submit" --name counted --queue students -g 1 -t 1h --failure-notice 1s --checkpoint-resets-restarts \
  --checkpoint-on-notice --progress-timeout 1h -- sleep 600
wait_until "a running job" is job counted '"state": *"running"'
"$rowen" submit --name limited --queue students -g 1 -t 1h -- true >/dev/null 2>>errors
wait_until "a job at its limit" is job limited job_limit
ask "job show" limited
ask "queue limits" students --all-users
ask "queue limits" students --user alice
ask "queue limits" nowhere
get /v1/limits >"answers/GET limits"
get /metrics >>metrics

# Recovery and the cluster's defaults, since 0.6.0.
ask "job set" counted --restarts 3 --hang-restarts 2
# The field is null until the agent's first report, which follows the job's start.
wait_until "a report of progress" is job counted '"no_progress_ms": *[0-9]'
ask "job show" counted
ask "cancel" limited counted
ask "queue set" policy --max-tolerance none
ask "cluster set-timing" --default-tolerance 30s --default-failure-notice 5s --default-keep-warm on
ask "cluster status"
ask "cluster confirm-restore" --i-checked
ask "guest stop" --dir nowhere
mkdir 0.6.0
sed 's/^\[timing\]/&\ndefault_tolerance_ms = 0/' 0.5.0/replica.toml >0.6.0/replica.toml
(cd 0.6.0 && "$rowen" cluster init --config replica.toml >/dev/null 2>>../errors)
echo "cluster init with the keys of 0.6.0 -> $?" >>exits

# Aliases, the balance and the status of buyers, since 0.6.0.
ask "model alias" latest tiny
ask "model list"
ask "model alias" latest --off
call "GET balance" balance >/dev/null
ask "buyer suspend" acme --dry-run
ask "buyer suspend" acme --end-leases --yes
ask "buyer list"
ask "buyer resume" acme
ask "buyer suspend" nobody --yes
ask "buyer close" acme --yes
ask "buyer resume" acme
