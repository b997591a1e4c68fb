# shellcheck shell=bash
# Assertions for the shell tests that run a real node.
passed=0 failed=0

# check DESCRIPTION EXPECTED ACTUAL
check() {
  if [[ $3 == "$2" ]]; then
    passed=$((passed + 1))
    echo "ok: $1"
  else
    failed=$((failed + 1))
    printf 'FAILED: %s\n  expected: %s\n  actual: %s\n' "$@"
  fi
}

# await PATTERN COMMAND...: waits until the command succeeds and its output matches, or exits.
await() {
  local deadline=$((SECONDS + 90)) output
  until output=$("${@:2}" 2>&1) && grep -q -- "$1" <<<"$output"; do
    ((SECONDS < deadline)) || { echo "FAILED: no '$1' from ${*:2}: $output"; exit 1; }
    sleep 0.5
  done
}

# start_replica tls|plain: starts a replica whose fabric is the node n1. Writes to the current directory.
start_replica() {
  export ROWEN_ADDR=127.0.0.1:15500
  local setting='bootstrap = true'
  [[ $1 != tls ]] || setting='tls = "tls"'
  printf 'data = "data"\nlisten = "%s"\n%s\n[timing]\nnode_lease_ms = 60000\n' "$ROWEN_ADDR" "$setting" >serve.toml
  if [[ $1 == tls ]]; then
    rowen cluster init --config serve.toml >/dev/null
    rowen cert issue --ca tls --role agent --name n1 --out n1 >/dev/null
    export ROWEN_TLS=$PWD/tls/operator
  fi
  rowen serve --config serve.toml >serve.log 2>&1 &
  echo 'nodes: [{names: n1, cpus: 4, memory_mib: 4096, gpu: {model: H100, count: 2, memory_mib: 81559}}]' >fabric.yaml
  await . rowen fabric set fabric.yaml
}

summarize() {
  echo "$passed passed, $failed failed"
  ((failed == 0))
}
