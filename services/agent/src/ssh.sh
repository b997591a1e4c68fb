#!/bin/sh
# Runs OpenSSH's server for the buyer of a node. It reads no configuration of the machine, and admits only one user.
# The agent keeps the authorized keys and the lease's nodes up to date in the directory $1. It also replaces peer_key,
# and reads the server's log to find the sessions of a revoked key.
set -eu
files=$1
cd "$ROWEN_TASK_DIR"
sshd=$(PATH=$PATH:/usr/sbin:/usr/local/sbin command -v sshd) || { echo "sshd is not installed on this node; install the OpenSSH server" >&2; exit 127; }
if [ -n "${ROWEN_HOST_KEY:-}" ]; then
  (umask 077 && printf '%s\n' "$ROWEN_HOST_KEY" >host_key)
  # The agent may have written a newer key already.
  (umask 077 && set -C && printf '%s\n' "$ROWEN_PEER_KEY" >peer_key) 2>/dev/null || [ -s peer_key ]
  unset ROWEN_HOST_KEY ROWEN_PEER_KEY
else
  ssh-keygen -q -t ed25519 -N '' -f host_key
fi
echo "rowen-lease $(ssh-keygen -y -f host_key)" >known_hosts
cat >ssh_config <<END
Include "$files/ssh_peers"
Host *
  IdentityFile "$PWD/peer_key"
  GlobalKnownHostsFile "$PWD/known_hosts"
END
[ "$(id -u)" != 0 ] || mkdir -p /run/sshd
variables="CUDA_VISIBLE_DEVICES=$CUDA_VISIBLE_DEVICES ROWEN_GPUS=$ROWEN_GPUS ROWEN_LEASE=$ROWEN_LEASE"
variables="$variables \"ROWEN_NODE=$ROWEN_NODE\" \"ROWEN_NOTICE_FILE=$ROWEN_NOTICE_FILE\""
variables="$variables \"TMPDIR=${TMPDIR:-/tmp}\""
variables="$variables \"ROWEN_HOSTFILE=$files/hostfile\" \"ROWEN_SSH_CONFIG=$PWD/ssh_config\""
# A system account often has no writable home directory.
sftp=internal-sftp
if [ ! -w "$(getent passwd "$(id -u)" | cut -d: -f6)" ]; then
  variables="$variables \"HOME=$PWD\""
  case $PWD in *[[:space:]%]*) ;; *) sftp="$sftp -d $PWD" ;; esac
fi
# Debian maps the host's own name to 127.0.1.1, which no buyer can reach.
case $(getent hosts "$ROWEN_SSH_ADDR") in 127.0.1.1\ *) [ "$ROWEN_SSH_ADDR" = 127.0.1.1 ] || ROWEN_SSH_ADDR=0.0.0.0 ;; esac
umask 022 # Shells would inherit the agent's.
exec "$sshd" -D -e -f /dev/null -h "$PWD/host_key" -p "$ROWEN_PORT" -o "ListenAddress=$ROWEN_SSH_ADDR" \
  -o "AllowUsers=$(id -un)" -o "AuthorizedKeysFile=\"$files/authorized_keys\"" -o StrictModes=no \
  -o AuthenticationMethods=publickey -o UsePAM=no -o PidFile=none -o "Subsystem=sftp $sftp" \
  -o MaxStartups=1000 -o "SetEnv=$variables"
