#!/bin/bash
# Keeps valid credentials in the Secrets of rowen-kube, the gateways and the agents, and an operator's certificate in
# ROWEN_TLS for `kubectl exec`. The arguments are options of `rowen join-token create`.
#
# Helm cannot do this: its certificates have no URI names, and only a running cluster creates join tokens.
# shellcheck source=deploy/image/scripts/common.sh
. "${0%/*}/common.sh"
umask 077
ca=/etc/rowen/ca
work=/tmp/credentials
renew_after_s=$((30 * 86400))

is_recent() { [[ -s $1/issued ]] && ((EPOCHSECONDS - $(<"$1/issued") < renew_after_s)); }

# Usage: renew_certificate ROLE NAME
renew_certificate() {
  local dir=$work/$2
  read_secret "$2-tls" "$dir"
  if is_recent "$dir" && cmp -s $ca/ca.crt "$dir/ca.crt" && grep -qsx "$1" "$dir/role"; then return; fi
  rowen cert issue --ca $ca --role "$1" --name "$2" --out "$dir" >/dev/null
  echo "$EPOCHSECONDS" >"$dir/issued"
  echo "$1" >"$dir/role"
  write_secret "$2-tls" "$dir"/*
}

renew_join_token() {
  local dir=$work/join name=helm-$EPOCHSECONDS names old
  read_secret rowen-join-token $dir
  names=$(rowen join-token list -o json | jq -r '.. | .name? // empty')
  if is_recent $dir && [[ $(<$dir/options) == "$*" ]] && grep -qx "helm-$(<$dir/issued)" <<<"$names"; then return; fi
  rowen join-token create "$name" --for 90d "$@" >$dir/token
  echo "${name#helm-}" >$dir/issued
  echo "$*" >$dir/options
  write_secret rowen-join-token $dir/*
  for old in $names; do
    if [[ $old =~ ^helm-[0-9]+$ ]]; then rowen join-token revoke "$old"; fi
  done
}

while true; do
  rm -rf $work
  rowen cert issue --ca $ca --role operator --name admin --out "$ROWEN_TLS" >/dev/null
  renew_certificate gateway rowen-gateway
  # The container must stay up during an outage, because operators run their commands in it.
  until rowen join-token list >/dev/null; do pause 2; done
  renew_join_token "$@"
  renew_certificate kube rowen-kube
  : >/tmp/ready
  pause 3600
done
