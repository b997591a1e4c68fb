# shellcheck shell=bash
# A TLS cluster of two nodes, and a login node on which the user ann has Rowen's Slurm commands. Its users, host names
# and files exist only in the namespaces of run.sh.
(($$ == 1)) || { echo "use tests/slurm/clients/ssh/run.sh" >&2; exit 2; }
# shellcheck source=tests/checks.sh
. "$(dirname "$0")/../../../checks.sh"
work=/run/test ssh_port=2222

# Gives this mount namespace an empty /tmp. The installed tools keep their paths, even if those are below /tmp.
private_tmp() {
  mount -t tmpfs none /tmp
  mount --mkdir --bind /run/test/tool "$TOOL"
  mount --mkdir --rbind /run/test/runtimes "$RUNTIMES"
}

prepare_machine() {
  ip link set lo up
  # `getent ahostsv4` finds nothing on a machine whose only address is 127.0.0.1.
  ip address add 127.0.0.11/8 dev lo
  hostname login
  mount -t tmpfs -o mode=755 none /run
  mkdir -p /run/sshd $work/{etc,overlay,client,ann/.ssh,tool,runtimes}
  cp "$ROWEN" $work/rowen
  [[ -z $DSTACK_RUNNER ]] || install -D "$DSTACK_RUNNER" $work/downloads/dstack-runner
  mount --bind "$TOOL" $work/tool
  [[ ! -d $RUNTIMES ]] || mount --bind "$RUNTIMES" $work/runtimes
  cd $work || exit
  private_tmp
  local dir
  for dir in /usr/local/bin /var/lib /var/log /var/cache /var/tmp /dev/shm; do mount -t tmpfs none $dir; done
  mount -t overlay -o lowerdir=/etc,upperdir=etc,workdir=overlay none /etc
  printf '127.0.0.1 localhost login\n127.0.0.11 gpu1\n127.0.0.12 gpu2\n' >/etc/hosts
  : >/etc/resolv.conf
  echo 'hosts: files' >/etc/nsswitch.conf
  # The machine's own profiles could put other commands first.
  rm -rf /etc/profile.d /etc/ssh/ssh_config.d
  # ssh takes the home directory from this file, not from HOME.
  sed -i "/^root:/s|:/root:|:$work/client:|" /etc/passwd
  echo "ann:*:4001:4001::$work/ann:/bin/bash" >>/etc/passwd
  echo 'ann:x:4001:' >>/etc/group
  ln -s $work/rowen /usr/local/bin/rowen
  export PATH=/usr/local/bin:$PATH HOME=$work/client
  rowen slurm install /usr/local/bin &>/dev/null
}

# start_cluster [AGENT FLAG]...
start_cluster() {
  start_replica tls >/dev/null
  cat >fabric.yaml <<'FABRIC'
leafs: [{names: leaf1}]
nodes:
  - names: gpu[1-2]
    leafs: leaf1
    cpus: 8
    memory_mib: 32768
    gpu: {model: H100, count: 8, memory_mib: 81559}
FABRIC
  rowen fabric set --remove-nodes fabric.yaml >/dev/null
  local node
  for node in gpu1 gpu2; do
    rowen cert issue --ca tls --role agent --name $node --out $node >/dev/null
    # shellcheck disable=SC2016 # The inner shell expands its arguments.
    unshare --mount --uts bash -ec "$(declare -f private_tmp)"'; private_tmp; hostname "$0"; exec "$@"' $node \
      rowen agent --server "$ROWEN_ADDR" --node $node --tls $work/$node --dir $work/$node/agent --addr 127.0.0.1${node#gpu} \
      --simulate-gpus 8 --simulate-model H100 --task-user '{user}' "$@" >$node.log 2>&1 &
  done
  await '^2 idle$' sinfo --noheader --format '%D %t'
}

# start_sshd [NAME=VALUE]...: the variables are set in ann's sessions, and so in her jobs.
start_sshd() {
  ssh-keygen -q -t ed25519 -N '' -f host_key
  ssh-keygen -q -t ed25519 -N '' -f key
  cp key.pub ann/.ssh/authorized_keys
  install -D -m 644 tls/operator/ca.crt ann/tls/ca.crt
  chown -R ann: ann
  cat >sshd_config <<CONFIG
ListenAddress 127.0.0.1:$ssh_port
HostKey $work/host_key
PasswordAuthentication no
SetEnv ROWEN_ADDR=$ROWEN_ADDR ROWEN_TLS=$work/ann/tls ROWEN_TOKEN=$(rowen token create ann --role submitter --user ann 2>/dev/null) $*
CONFIG
  /usr/sbin/sshd -D -e -f $work/sshd_config 2>sshd.log &
  await 'is UP' login scontrol ping
}

# login COMMAND...: runs a shell command as ann on the login node.
login() {
  ssh -F none -i $work/key -p $ssh_port -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=error \
    ann@127.0.0.1 "$@"
}

# logged COMMAND...: prints a command's output without colors, and keeps a copy for the report of a failure.
logged() {
  echo "+ $*" >>$work/commands.log
  "$@" 2>&1 | sed -u 's/\x1b\[[0-9;?]*[a-zA-Z]//g; s/\r//g' | tee -a $work/commands.log
}
