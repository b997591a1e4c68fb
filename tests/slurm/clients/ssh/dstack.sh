#!/usr/bin/env bash
# dstack lists the GPUs, and runs a task in a rootless podman container. run.sh calls this.
set -eu
podman_template=$(realpath "$(dirname "$0")/../../../../deploy/containers/podman")
# dstack's containers must run as root. Without this line, root in the container is the job's user on the node.
runtime=$(grep -v '^--user=' "$podman_template")
# shellcheck source=tests/slurm/clients/ssh/cluster.sh
. "$(dirname "$0")/cluster.sh"
trap '(($? == 0)) || { tail -n 60 $work/{commands.log,server.log,gpu?.log}; rowen logs 2; }' EXIT

# Imports an image with this machine's shell, sshd and curl into ann's storage. dstack would install the last two.
prepare_podman() {
  # crun supports cgroup v1 or v2, but not both at once.
  ! mountpoint --quiet /sys/fs/cgroup/unified || umount /sys/fs/cgroup/unified
  # The package keeps its network lock in a directory that only root can write to.
  mount -t tmpfs -o mode=755 none $work/runtimes/etc/cni/net.d
  install -m 666 /dev/null $work/runtimes/etc/cni/net.d/netavark.lock
  mount --rbind $work/runtimes "$RUNTIMES"
  # podman needs /dev/mqueue, which the machine may lack.
  mkdir -p dev/{pts,shm,mqueue}
  cp -a /dev/{null,zero,full,random,urandom,tty,ptmx,fd,stdin,stdout,stderr} dev/
  mount --bind dev /dev
  mount -t devpts -o ptmxmode=666 none /dev/pts
  mount -t tmpfs none /dev/shm
  mount -t mqueue none /dev/mqueue
  mkdir -p /etc/containers image/{bin,etc/pam.d,root,tmp,usr/local/bin}
  echo '{"default": [{"type": "insecureAcceptAnything"}]}' >/etc/containers/policy.json
  echo ann:200000:65536 | tee /etc/subuid >/etc/subgid
  install -d -m 700 -o ann -g ann /run/user/4001
  local programs=(/bin/bash /usr/bin/{curl,ssh-keygen} /usr/sbin/sshd /lib/*/security/pam_permit.so)
  # OpenSSH 9.8 and later has several executables.
  mapfile -t -O ${#programs[@]} programs < <(compgen -G '/usr/lib/openssh/sshd-*')
  # shellcheck disable=SC2046 # The paths of libraries have no spaces.
  cp --dereference --parents "${programs[@]}" $(ldd "${programs[@]}" | grep -oP '/\S+(?= \()' | sort -u) image
  cp /bin/busybox image/bin/
  chroot image /bin/busybox --install -s /bin
  # BusyBox's shell would prefer its own applets to these programs.
  ln -sf bash image/bin/sh
  chmod 1777 image/tmp
  echo 'root:*:0:0::/root:/bin/bash' >image/etc/passwd
  echo 'root:x:0:' >image/etc/group
  printf '%s required pam_permit.so\n' auth account session >image/etc/pam.d/sshd
  chown ann: ann
  tar -C image -c . | setpriv --reuid ann --regid ann --init-groups env HOME=$work/ann \
    podman --log-level=error import --quiet - localhost/test:1 >/dev/null
  # Simulated GPUs have no devices.
  grep -v '{gpu}' <<<"$runtime" >runtime.conf
}

prepare_machine
export PATH=$PATH:$RUNTIMES/bin
prepare_podman
start_cluster --container-runtime $work/runtime.conf
# shellcheck disable=SC2119 # dstack needs no variables.
start_sshd
export PATH=$PATH:$TOOL/bin
check "a container runs as root and is writable" 0 \
  "$(logged login "srun --container-image=localhost#test:1 sh -c 'chmod 755 / && touch /etc/passwd && id -u'" | tail -n 1)"
((failed == 0))

# The command line reports to dstack's update service unless it has already done so today.
install -D /dev/null ~/.cache/.dstack/cli/last_check
touch --date now ~/.cache/.dstack/cli/last_check
mkdir -p ~/.dstack/server downloads project
"$TOOL/bin/python" -m http.server --bind 127.0.0.1 --directory downloads 8000 >downloads.log 2>&1 &
cat >~/.dstack/server/config.yml <<CONFIG
projects:
  - name: main
    backends:
      - type: slurm
        clusters:
          - name: rowen
            hostname: 127.0.0.1
            port: $ssh_port
            user: ann
            private_key: {path: $work/key}
            gpu_partitions: [{gpu: H100, partitions: [default]}]
CONFIG
# The server would otherwise download the price lists of cloud providers.
export GPUHUNT_CATALOG_URL=http://127.0.0.1:8000
DSTACK_RUNNER_DOWNLOAD_URL=http://127.0.0.1:8000/dstack-runner dstack server --yes >server.log 2>&1 &
await 'is running at' cat server.log

cd project
architecture=x86
[[ $(uname -m) != aarch64 ]] || architecture=arm
cat >fleet.dstack.yml <<'FLEET'
type: fleet
name: rowen
nodes: 0..
backends: [slurm]
resources: {cpu: 1.., memory: 1GB.., disk: 0GB.., gpu: 0..}
FLEET
cat >task.dstack.yml <<TASK
type: task
name: test
image: localhost/test:1
# With an entry point, a user and an architecture, dstack does not ask a registry about the image.
entrypoint: /bin/bash -c
user: root
commands: ['echo "result \$SLURM_JOB_USER \$DSTACK_GPUS_NUM \$CUDA_VISIBLE_DEVICES"']
resources: {cpu: "$architecture:2", memory: 4GB, disk: 0GB.., gpu: "H100:2"}
TASK
logged dstack apply --yes --file fleet.dstack.yml >/dev/null
check "dstack offer shows the GPUs" "gpu1 H100 8 gpu2 H100 8" "$(logged dstack offer --gpu 8 --disk 0GB.. --json | "$TOOL/bin/python" -c '
import json, sys
nodes = [offer["instance"] for offer in json.load(sys.stdin)["offers"]]
gpus = {node["name"]: node["resources"]["gpus"] for node in nodes}
print(*(word for name in sorted(gpus) for word in (name, gpus[name][0]["name"], len(gpus[name]))))')"

# An attached client would listen on the runner's port, and here the two share a network.
logged dstack apply --yes --detach --file task.dstack.yml >/dev/null
await 'GET /dstack-runner' cat $work/downloads.log
if [[ -n $DSTACK_RUNNER ]]; then
  # dstack cancels the job after the task. Its runner ignores SIGTERM while it waits for an attached client.
  await 'COMPLETING\|CANCELLED\|COMPLETED' squeue -h -t all -j 2 -o %T
  check "dstack apply runs a task" "result ann 2 SIM-gpuN-0,SIM-gpuN-1" \
    "$(logged dstack logs test | grep '^result' | sed 's/gpu[12]/gpuN/g')"
  check "dstack ps shows its success" 1 "$(logged dstack ps --all | grep -c 'exited (0)')"
else
  echo "!!! SKIPPED dstack-runner: DSTACK_RUNNER is not set, so dstack's container started but ran no task" >&2
fi
check "the job has the task's resources" "ann|billing=2,cpu=2,gres/gpu=2,mem=4G,node=1" "$(sacct -nXP -j 2 -o User,AllocTRES)"
summarize
