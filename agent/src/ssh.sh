#!/bin/sh
# Runs OpenSSH's server for the buyer of a node. It reads no configuration of the machine, and lets in one user alone.
set -eu
cd "$ROWEN_TASK_DIR"
sshd=$(PATH=$PATH:/usr/sbin:/usr/local/sbin command -v sshd) || { echo "this node has no sshd" >&2; exit 127; }
(umask 077 && printf '%s\n' "$ROWEN_SSH_KEYS" >authorized_keys)
ssh-keygen -q -t ed25519 -N '' -f host_key
[ "$(id -u)" != 0 ] || mkdir -p /run/sshd
variables="CUDA_VISIBLE_DEVICES=$CUDA_VISIBLE_DEVICES ROWEN_GPUS=$ROWEN_GPUS ROWEN_LEASE=$ROWEN_LEASE"
variables="$variables \"ROWEN_NODE=$ROWEN_NODE\" \"ROWEN_NOTICE_FILE=$ROWEN_NOTICE_FILE\""
exec "$sshd" -D -e -f /dev/null -h "$PWD/host_key" -p "$ROWEN_PORT" -o "ListenAddress=$ROWEN_SSH_ADDR" \
  -o "AllowUsers=$(id -un)" -o "AuthorizedKeysFile=\"$PWD/authorized_keys\"" -o StrictModes=no \
  -o AuthenticationMethods=publickey -o UsePAM=no -o PidFile=none -o "Subsystem=sftp internal-sftp" \
  -o "SetEnv=$variables"
