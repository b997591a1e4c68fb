#!/bin/sh
# `scontrol` for health checks. A request to drain the node makes the check critical, so that the script needs no
# credentials and the circuit breaker applies. Other changes of the node are ignored, because a node returns to service
# by passing its checks.
node='' state='' reason='the check requested a drain' updates=''
for word in "$@"; do
  case $(printf %s "$word" | tr '[:upper:]' '[:lower:]') in
    update) updates=yes ;;
    nodename=* | node=*) node=${word#*=} ;;
    state=drain* | state=down | state=fail*) state=drain ;;
    reason=*) reason=${word#*=} ;;
  esac
done
if [ -z "$updates" ] || [ -z "$node" ]; then
  exec "${0%/*}/bin/scontrol" "$@"
fi
host=$(uname -n)
case ${node%%.*} in
  "${ROWEN_NODE%%.*}" | "${host%%.*}") ;;
  *) echo "scontrol: error: a health check can change only its own node, $ROWEN_NODE" >&2 && exit 1 ;;
esac
[ -z "$state" ] || printf %s "$reason" >"$ROWEN_DRAIN_FILE"
