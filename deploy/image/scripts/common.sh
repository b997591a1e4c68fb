#!/bin/bash
# Functions and checks that the scripts of all the chart's containers share.
set -euo pipefail

fail() { echo "error: $*" >&2; exit 1; }

# Unlike a plain `sleep`, this lets a trap run at once.
pause() { sleep "$1" & wait $!; }

# Usage: secret NAME [CURL_OPTION...]
secret() {
  local account=/var/run/secrets/kubernetes.io/serviceaccount
  curl --silent --show-error --fail --max-time 20 --noproxy '*' --cacert $account/ca.crt \
    --header @<(echo "Authorization: Bearer $(<$account/token)") "${@:2}" \
    "https://${KUBERNETES_PORT#tcp://}/api/v1/namespaces/$(<$account/namespace)/secrets/$1"
}

# Usage: read_secret NAME DIR
read_secret() {
  local key value
  mkdir -p "$2"
  secret "$1" | jq -r '.data // {} | to_entries[] | "\(.key) \(.value)"' | while read -r key value; do
    base64 --decode <<<"$value" >"$2/$key"
  done
}

# Usage: write_secret NAME FILE...
write_secret() {
  local file patch
  patch=$(for file in "${@:2}"; do
    jq -n --arg key "${file##*/}" --rawfile value "$file" '{$key, $value}' || exit
  done | jq -s '{stringData: from_entries}')
  secret "$1" --request PATCH --header 'Content-Type: application/merge-patch+json' --data-binary @- <<<"$patch" >/dev/null
  echo "updated the Secret $1"
}

# The kubelet substitutes the Services' addresses at each start of a container, so a restart fixes this.
[[ $ROWEN_ADDR != *_SERVICE_HOST* ]] || fail "the Service of a replica does not exist yet: $ROWEN_ADDR"
# The first process of a container ignores signals that it does not handle.
trap 'exit 143' TERM
