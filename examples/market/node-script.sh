#!/bin/sh
# Prepares this node for a buyer, or wipes it afterwards. Run it as root: node-script.sh hand-over|hand-back TENANT
#
# It assumes that the agent runs with --task-user 'rowen-{tenant}', so a tenant's name can have 26 characters at most.
# Both steps are safe to repeat. Adjust the two lists below: the scratch directory must be local to the node, and the
# other directories must include the agent's tasks and every place in which a buyer can write.
set -eu
step=$1
scratch=${ROWEN_SCRATCH:-/scratch/buyers}
shared=${ROWEN_SHARED_DIRS:-/tmp /var/tmp /dev/shm /run/lock /var/lib/rowen-agent/tasks}

# A node has one buyer at a time, so everything in the scratch directory goes. That also covers a lease that a restore
# has lost, for which the tenant is unknown.
wipe() {
  for home in "$scratch"/*; do
    [ -d "$home" ] || continue
    user=rowen-${home##*/}
    if id "$user" >/dev/null 2>&1; then
      # While processes remain, the step fails and Rowen runs it again.
      if pkill -KILL -U "$user" && sleep 1 && pgrep -U "$user" >&2; then exit 1; fi
      for dir in $shared; do
        [ ! -d "$dir" ] || find "$dir/" -xdev -mindepth 1 -user "$user" -prune -exec rm -rf -- {} +
      done
      # The account stays. Otherwise the next buyer would get its user ID, and any file that was missed.
    fi
    rm -rf --one-file-system -- "$home"
  done
}

case $step in
  hand-over)
    mkdir -p "$scratch/$2"
    id "rowen-$2" >/dev/null 2>&1 || useradd --system --user-group --password '*' --shell /bin/bash --home-dir "$scratch/$2" "rowen-$2"
    chown "rowen-$2:" "$scratch/$2"
    chmod 700 "$scratch/$2"
    ;;
  hand-back) wipe ;;
  *) echo "unknown step: $step" >&2 && exit 2 ;;
esac
