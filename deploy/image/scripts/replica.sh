#!/bin/bash
# Runs a replica. With an empty volume, it first creates the cluster or joins it.
#
# The keys in the Secret rowen-ca record that a cluster exists, so a first replica that has lost its volume never creates
# a second cluster. The Secret is read through the API, because a mounted copy can be stale.
# shellcheck source=deploy/image/scripts/common.sh
. "${0%/*}/common.sh"
umask 077
ordinal=${POD_NAME##*-}
IFS=, read -ra addresses <<<"$ROWEN_ADDR"
dir=/var/lib/rowen
config=/tmp/serve.toml
cat >$config <<END
listen = "0.0.0.0:7077"
advertise = "${addresses[ordinal]}"
data = "$dir/data"
tls = "$dir/tls"
secret_key = "$dir/tls/secret.key"
backups = "$dir/backups"
join_tokens = true
$EXTRA_CONFIG
END

join() {
  local peer
  mkdir -p $dir/tls
  cp /tmp/ca/* $dir/tls/
  rowen cert issue --ca $dir/tls --role replica --name "${addresses[ordinal]//:/-}" --out $dir/tls >/dev/null
  sync $dir/tls/*
  for peer in "${addresses[@]}"; do
    if [[ $peer != "${addresses[ordinal]}" ]] && rowen cluster join --config $config --peer "$peer"; then return; fi
  done
  echo "cannot join the cluster that the Secret rowen-ca belongs to; trying again"
  pause 2
}

until [[ -e $dir/data/identity.toml ]]; do
  read_secret rowen-ca /tmp/ca
  if [[ -e /tmp/ca/ca.key ]]; then
    join
  elif ((ordinal == 0)); then
    rowen cluster init --config $config
  else
    echo "waiting for the first replica to create the cluster"
    pause 2
  fi
done

# Only `cluster init` creates this directory. It marks keys that are not yet published, so later starts need no API server.
if [[ -e $dir/tls/operator ]]; then
  write_secret rowen-ca $dir/tls/{ca.crt,ca.key,secret.key}
  rm -r $dir/tls/operator
fi
exec rowen serve --config $config "$@"
