#!/bin/sh
# Prepares this node for a buyer, or wipes it afterwards. Run it as root: node-script.sh hand-over|hand-back TENANT
#
# It assumes that the agent runs with --task-user 'rowen-{tenant}'. Both steps are safe to repeat.
set -eu
step=$1
scratch=${ROWEN_SCRATCH:-/scratch/buyers}
shared=${ROWEN_SHARED_DIRS:-/tmp /var/tmp /dev/shm}

# A node has one buyer at a time, so everything in the scratch directory goes. That also covers a lease that a restore
# has lost, for which the tenant is unknown.
wipe() {
  for home in "$scratch"/*; do
    [ -d "$home" ] || continue
    user=rowen-${home##*/}
    if id "$user" >/dev/null 2>&1; then
      pkill -KILL -U "$user" || [ $? = 1 ]
      # shellcheck disable=SC2086 # The variable is a list.
      find $shared -xdev -mindepth 1 -user "$user" -prune -exec rm -rf -- {} +
      # This fails while a process of the user exists, and Rowen then tries again.
      userdel "$user"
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
