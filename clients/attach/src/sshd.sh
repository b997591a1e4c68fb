#!/bin/sh
# Runs OpenSSH's server for one connection, on standard input and output. It listens on no port.
#
# Rowen has already authenticated the client, so the server accepts any key, but only for the job's own account. The
# argument lists the client's public keys, for containers in which the server cannot accept any key.
set -eu
fail() {
  echo "rowen: $1" >&2
  exit 127
}
sshd=$(PATH=$PATH:/usr/sbin:/usr/local/sbin command -v sshd) ||
  fail "sshd is not installed in the job's environment; install the OpenSSH server"
user=$(id -un)
case $(getent passwd "$user" 2>/dev/null) in
  */nologin | */false) fail "SSH needs a login shell, and the job's user $user has none; use \`rowen exec\` instead" ;;
esac
[ "$(id -u)" != 0 ] || ! grep -qs "^$user:!" /etc/shadow ||
  fail "sshd rejects $user, whose account is locked; unlock it with \`usermod -p '*' $user\`"

files=$(mktemp -d "$ROWEN_TASK_DIR/.sshd.XXXXXX")
trap 'rm -rf "$files"' EXIT
trap 'exit 143' HUP TERM
# All connections to a worker see the same host key. If two start at once, the first link wins.
key=$ROWEN_TASK_DIR/.ssh_host_key
if [ ! -e "$key" ]; then
  ssh-keygen -q -t ed25519 -N '' -f "$files/key" </dev/null >&2
  ln "$files/key" "$key" 2>/dev/null || true
fi
if [ "$(id -u)" = 0 ]; then
  missing=$("$sshd" -t -f /dev/null -h "$key" 2>&1 </dev/null | tr -d '\r' | sed -n 's/^Missing privilege.*: //p')
  [ -z "$missing" ] || mkdir -p "$missing"
fi

printf '%s\n' "$1" >"$files/keys"
set -- -o "AuthorizedKeysFile=\"$files/keys\"" -o StrictModes=no
# The server runs only a command that root owns, and an unprivileged container has none.
if [ "$(stat -Lc %u /bin/echo)" = 0 ]; then
  set -- "$@" -o 'AuthorizedKeysCommand=/bin/echo %t %k' -o "AuthorizedKeysCommandUser=$user"
fi

# The server clears the environment of its commands. The variables can be secrets, so they pass through a pipe.
# Before version 8.7, it has no escapes in quotes. It accepts fewer than 1,000 variables.
escapes=1
"$sshd" -t -f /dev/null -h "$key" -o 'SetEnv "A=\" b"' </dev/null 2>/dev/null || escapes=0
mkfifo "$files/config"
awk -v escapes="$escapes" '
  function quoted(text,    result, at, character) {
    for (at = 1; at <= length(text); at++) {
      character = substr(text, at, 1)
      result = result (escapes && (character == "\\" || character == "\"") ? "\\" : "") character
    }
    return "\"" result "\""
  }
  BEGIN {
    printf "SetEnv"
    for (name in ENVIRON) {
      if (name ~ /^(_|AWK.*PATH|OLDPWD|PWD|SHLVL|SSH_.*|TERM)$/) continue
      if (ENVIRON[name] ~ /[\n\r]/ || (!escapes && ENVIRON[name] ~ /"/)) continue
      if (name ~ /^(ROWEN_|CUDA_|PATH$)/ || ++others <= 900) printf " %s", quoted(name "=" ENVIRON[name])
    }
    print ""
    if (others > 900) print "rowen: SSH passes only 900 of the environment variables of the job" >"/dev/stderr"
  }' >"$files/config" &
"$sshd" -i -e -f "$files/config" -h "$key" -o LogLevel=ERROR -o "AllowUsers=$user" \
  -o AuthenticationMethods=publickey -o 'Subsystem=sftp internal-sftp' "$@"
