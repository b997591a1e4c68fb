#!/bin/bash
# Installs the agent on the host and shows its log. The arguments are options of `rowen agent`.
#
# The agent is not a process of this pod, and this script never stops it: tasks outlive their agent only for the
# heartbeat timeout, and replacing a pod can take longer. HOST_DIR has the same path here and on the host.
# shellcheck source=deploy/image/scripts/common.sh
. "${0%/*}/common.sh"
cd "$HOST_DIR"

on_host() {
  nsenter --target 1 --mount --uts --ipc --net --cgroup -- \
    /usr/bin/env -i PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin "$@"
}

copy_token() {
  cmp -s /etc/rowen/join/token token || (umask 077 && cat /etc/rowen/join/token >token.new && mv token.new token)
}

set -- agent --dir "$HOST_DIR/agent" --server "$ROWEN_ADDR" --join-token-file "$HOST_DIR/token" "$@"
mkdir -p bin new
cp /usr/bin/rowen "${0%/*}/host.sh" new/
printf '#!/bin/sh\nexec %s\n' "${HOST_DIR@Q}/bin/rowen ${*@Q}" >new/start.sh
on_host "$HOST_DIR/new/rowen" "$@" --help >/dev/null ||
  fail "the new agent cannot run on this host with these options; the installed agent was not changed"
copy_token
for file in rowen host.sh start.sh; do
  if ! cmp -s new/$file bin/$file; then
    # A file instead of a variable, because this pod may be killed before the restart.
    : >needs-restart
    sync new/$file
    mv new/$file bin/$file
  fi
done
rm -r new
on_host sh "$HOST_DIR/bin/host.sh" start
on_host sh "$HOST_DIR/bin/host.sh" log &

# The pod is ready once the agent has connected, and until it exits, so a faulty agent halts a rolling update. The pod
# stays ready without a leader, because a rolling update replaces all unready pods at once.
previous=
while true; do
  pid=$(on_host sh "$HOST_DIR/bin/host.sh" pid)
  if [[ -z $pid || $pid != "$previous" ]]; then
    rm -f /tmp/ready
  elif [[ agent/online -nt restarted ]]; then
    : >/tmp/ready
  fi
  previous=$pid
  copy_token
  if [[ -e agent.log ]] && (($(stat -c %s agent.log) > 16 << 20)); then cp agent.log agent.log.1 && : >agent.log; fi
  pause 3
done
