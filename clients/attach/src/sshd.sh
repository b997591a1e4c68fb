#!/bin/sh
# Runs OpenSSH's server for one connection, on standard input and output. It listens on no port.
#
# Rowen has already authenticated the client, so the server accepts any key, but only for the job's own account.
set -eu
sshd=$(PATH=$PATH:/usr/sbin:/usr/local/sbin command -v sshd) || {
  echo "rowen: sshd is not installed in the job's environment; install the OpenSSH server" >&2
  exit 127
}
files=$(mktemp -d "$ROWEN_TASK_DIR/.sshd.XXXXXX")
trap 'rm -rf "$files"' EXIT
trap 'exit 143' HUP TERM
# All connections to a worker see the same host key. If two start at once, the first link wins.
key=$ROWEN_TASK_DIR/.ssh_host_key
if [ ! -e "$key" ]; then
  ssh-keygen -q -t ed25519 -N '' -f "$files/key" </dev/null >&2
  ln "$files/key" "$key" 2>/dev/null || true
fi
[ "$(id -u)" != 0 ] || mkdir -p /run/sshd

# The server clears the environment of its commands. The variables can be secrets, so they pass through a pipe.
mkfifo "$files/config"
awk '
  function quoted(text,    result, at, character) {
    for (at = 1; at <= length(text); at++) {
      character = substr(text, at, 1)
      result = result (character == "\\" || character == "\"" ? "\\" : "") character
    }
    return "\"" result "\""
  }
  BEGIN {
    printf "SetEnv"
    for (name in ENVIRON) {
      is_own = name ~ /^(_|AWK.*PATH|OLDPWD|PWD|SHLVL|SSH_.*|TERM)$/
      if (!is_own && ENVIRON[name] !~ /[\n\r]/) printf " %s", quoted(name "=" ENVIRON[name])
    }
    print ""
  }' >"$files/config" &
"$sshd" -i -e -f "$files/config" -h "$key" -o LogLevel=ERROR -o "AllowUsers=$(id -un)" \
  -o AuthenticationMethods=publickey -o AuthorizedKeysFile=none -o 'AuthorizedKeysCommand=/bin/echo %t %k' \
  -o "AuthorizedKeysCommandUser=$(id -un)" -o UsePAM=no -o 'Subsystem=sftp internal-sftp'
