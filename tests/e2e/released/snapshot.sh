#!/usr/bin/env bash
# Continues a release's fixture until its replica has taken a snapshot. Usage: snapshot.sh BINARY, where BINARY is a build
# of that release. The replica listens on $ROWEN_ADDR.
#
# snapshot.tar.xz has the data directory (`data`), in which a queue and a job follow the snapshot. snapshot.json has the
# release's replay of it.
set -euo pipefail
fixture=$(cd "$(dirname "$0")" && pwd)/$("$1" --version | cut -d' ' -f2)
# shellcheck source=tests/e2e/released/common.sh
. "$fixture/../common.sh"
unset ROWEN_TLS

tar -xf "$fixture/data.tar.xz" data secret.key
# A replica takes a snapshot every 20,000 entries. Ticks are the smallest entries.
cat >serve.toml <<END
listen = "$ROWEN_ADDR"
data = "$work/data"
secret_key = "$work/secret.key"
[timing]
tick_ms = 1
END
start replica "$rowen" serve --config serve.toml
wait_until compgen -G 'data/snapshots/*.snap'
ok queue set tail --limit 3
submit --name tail --queue tail --hold -g 1 -- true
stop replica

"$rowen" replay -o json --data data >"$fixture/snapshot.json"
tar -c --owner=0 --group=0 data | xz -9 >"$fixture/snapshot.tar.xz"
