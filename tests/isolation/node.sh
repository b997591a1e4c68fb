#!/usr/bin/env bash
# Tests one isolation method with two agents that have three fake GPUs each. The devices exist only in the namespaces of
# run.sh. They have NVIDIA's numbers but no driver, so opening an accessible one fails with ENXIO.
# shellcheck disable=SC2016 # The tasks expand their own variables.
set -eu
(($$ == 1)) || { echo "use tests/isolation/run.sh" >&2; exit 2; }
here=$(dirname "$(realpath "$0")")
# shellcheck source=tests/checks.sh
. "$here/../checks.sh"
method=$1 work=/run/test blocked=EPERM flags=()

skip() { echo "!!! SKIPPED cgroup-$method: $1" >&2; exit 0; }
! grep -q nvidia /proc/devices || skip "the stand-in device files would reach the real driver"
v1=$(findmnt --noheadings --types cgroup --options devices --output TARGET || true)
case $method in
  v1) [[ $v1 ]] || skip "the devices controller is not mounted" ;;
  v2)
    grep -q ' cgroup2 ' /proc/mounts || skip "cgroup2 is not mounted"
    [[ -z $v1 ]] || umount "$v1"
    ;;
  mounts) blocked=EACCES flags=(--no-cgroup) ;;
esac

ip link set lo up
mount -t tmpfs -o mode=755 none /run
mkdir -p $work/{bin,strict,dev/{pts,shm}}
mkdir -m 1777 $work/{tmp,out}
cp "$2" $work/bin/rowen
cp "$3" $work/bin/libnvidia-ml.so.1
cp "$3" $work/bin/libfake.so
cd $work
export PATH=$work/bin:$PATH HOME=$work LC_ALL=C
ln -s rowen bin/srun
cp -a /dev/{null,zero,full,random,urandom,tty,ptmx,fd,stdin,stdout,stderr} dev/
for minor in 0 1 2; do mknod -m 666 dev/nvidia$minor c 195 $minor; done
mknod -m 666 dev/nvidiactl c 195 255
mknod -m 666 dev/other-driver c 241 1
mknod -m 666 dev/block b 195 1
mount --bind dev /dev
mount -t devpts -o ptmxmode=666 none /dev/pts
mount -t tmpfs none /dev/shm
touch /dev/shm/of-the-node
sed '/^Character devices:/a 240 nvidia-caps-imex-channels' /proc/devices >devices
mount --bind devices /proc/devices
mount --make-rshared /

cat >bin/try <<'END'
#!/bin/sh
# Prints the result of opening each device file.
for file; do
  (: <"/dev/$file") 2>&1 | sed 's/.*not permitted/EPERM/; s/.*denied/EACCES/; s/.*No such device.*/open/' | grep . || echo open
done | xargs
END
cat >bin/channels <<'END'
#!/bin/sh
# Prints the name, mode and number of each IMEX channel.
cd /dev/nvidia-caps-imex-channels && find . -type c -exec stat --format '%n %a %Hr:%Lr' {} +
END
chmod +x bin/{try,channels}

start_replica plain
echo 'nodes: [{names: "n[1-2]", cpus: 4, memory_mib: 4096, gpu: {model: H100, count: 3, memory_mib: 81559}}]' >fabric.yaml
rowen fabric set fabric.yaml --remove-nodes >/dev/null
declare -A agents
export ROWEN_AGENT_PRIVATE_SHM=1
# start_agent NODE [LIBRARY DIRECTORY]: replaces the node's agent.
start_agent() {
  [[ -z ${agents[$1]:-} ]] || { kill "${agents[$1]}"; wait "${agents[$1]}"; }
  local gpu='{"uuid": "GPU-'$1'-#", "pci": "00000000:0#:00.0", "minor": #, "memory_mib": [81559, 4]}'
  echo "{\"gpus\": [${gpu//\#/0}, ${gpu//\#/1}, ${gpu//\#/2}]}" >"$1.json"
  NVML_ANSWERS=$work/$1.json LD_LIBRARY_PATH=$work/${2:-bin} TMPDIR=$work/tmp \
    rowen agent --server "$ROWEN_ADDR" --node "$1" --dir "$work/$1" --addr 127.0.0.1 --ib-ports none --task-user nobody \
    "${flags[@]}" >"$work/$1.log" 2>&1 &
  agents[$1]=$!
  await '"up"' rowen node show "$1" -o json
}
# run SCRIPT [FLAG]...: prints the job's standard output on one line.
run() { rowen submit --follow "${@:2}" -- sh -c "$1" 2>>$work/stderr | paste -s -d ' '; }
# inside JOB SCRIPT: runs the script in a session.
inside() { rowen exec "$1" -- sh -c "$2" 2>>$work/stderr | paste -s -d ' '; }
leftovers() { find $work/tmp /run/rowen-shm -mindepth 1 -maxdepth 1 | wc -l; }
trap '(($? == 0)) || tail -n 20 $work/{stderr,n1.log}' EXIT
start_agent n1

# Job 1 has two workers on n1, and stays.
rowen submit --workers 2 --gpus 1 -- sh -c 'touch /dev/shm/w$RANK $TMPDIR/w$RANK; echo up $RANK; exec sleep 300' >/dev/null
await 'up 0' rowen logs 1
await 'up 1' rowen logs 1
gpus='try nvidia0 nvidia1 nvidia2 | xargs -n 1 | sort | xargs'
check "a task opens only its own GPU" "open $blocked $blocked open" \
  "$(run "try nvidia\$ROWEN_GPUS; $gpus" --gpus 1)"
check "a session opens the GPUs of its job" "$blocked open open" "$(inside 1 "$gpus")"
check "a step opens only its own GPU" "$blocked $blocked open" "$(srun --gpus 1 srun --overlap sh -c "$gpus" 2>>stderr)"
check "a job without GPUs opens no GPU and no channel" "$blocked $blocked $blocked" "$(run "$gpus; channels" --gpus 0)"
check "other devices stay open" "open open open open" "$(run 'try nvidiactl other-driver block null' --gpus 0)"
check "the node opens all GPUs" "open open open" "$(sh -c "$gpus")"

channel=$(inside 1 channels)
number=${channel##*:}
check "a job has one channel" "./channel$number 666 240:$number" "$channel"
check "another job has another channel" 1 "$(run channels --gpus 1 | grep -v "channel$number " | grep -c '^./channel[0-9]* 666 [0-9:]*$')"
check "the node has no channel" "" "$(channels)"

files='ls /dev/shm; ls $TMPDIR'
check "the workers and sessions of a job share their files" "w0 w1 w0 w1" "$(inside 1 "$files")"
check "another job sees none of them" "own own" "$(run "touch /dev/shm/own \$TMPDIR/own; $files" --gpus 1)"
await '^2$' leftovers
start_agent n1
await w1 inside 1 "$files"
check "the files survive a restart of the agent" "w0 w1 w0 w1" "$(inside 1 "$files")"
rowen cancel 1 >/dev/null
await '^0$' leftovers
check "the node keeps its own shared memory" of-the-node "$(ls /dev/shm)"

cat >roles.yaml <<END
name: roles
command: [sh, -c, 'touch /dev/shm/\$ROWEN_ROLE; echo up \$ROWEN_ROLE; [ \$ROWEN_ROLE = a ] || exec sleep 300']
roles:
  - {name: a, resources: {gpus: 1}}
  - {name: b, resources: {gpus: 1}}
  - {name: alone, restart: replica, resources: {gpus: 1}}
END
id=$(rowen submit roles.yaml -o json | python3 -c 'import json, sys; print(json.load(sys.stdin)["id"])')
await 'keeps its GPUs' rowen job replicas "$id"
for role in b alone; do await "up $role" rowen logs "${id}_$role"; done
start_agent n1
view="$gpus; ls /dev/shm; echo host=\${NCCL_HOSTID%-*}"
await host inside "${id}_b" "$view"
check "peers share their GPUs and /dev/shm" "$blocked open open a b host=" "$(inside "${id}_b" "$view")"
check "a replica that restarts alone is another host" "$blocked $blocked open alone host=rowen-n1" "$(inside "${id}_alone" "$view")"
check "all replicas have one channel" "$(inside "${id}_b" channels)" "$(inside "${id}_alone" channels)"
rowen cancel "$id" >/dev/null
await '^0$' leftovers

mknod -m 666 /dev/nvidia-caps-imex-channels/channel0 c 240 0
ROWEN_AGENT_KEEP_IMEX_CHANNELS=1 start_agent n1
check "an agent can keep the node's channels" "./channel0 666 240:0" "$(run channels --gpus 1)"
start_agent n1

start_agent n2
run 'channels >/run/test/out/channel$RANK' --workers 2 --gpus 3 >/dev/null
check "a job has the same channel on all its nodes" 2 "$(cat out/channel{0,1} | uniq -c | awk '{print $1}')"

run 'mkdir $TMPDIR/mounted; echo $TMPDIR >/run/test/out/dir; until [ -e $TMPDIR/mounted/data ]; do sleep 0.2; done' --gpus 1 >/dev/null &
job=$!
await tmp cat out/dir
install -D /dev/null kept/data
mount --bind kept "$(<out/dir)/mounted"
wait $job
await 'is still mounted' cat n1.log n2.log
check "a file system that is mounted in the scratch directory is not emptied" data "$(ls kept)"

if [[ $method == mounts ]]; then
  cc -shared -fPIC -o strict/libnvidia-ml.so.1 "$here/strict_nvml.c" -Wl,--no-as-needed,-rpath,$work/bin -Lbin -lfake -ldl
  start_agent n1 strict
  await 'NVML fails if mounts block a GPU' rowen node show n1
  check "mounts that break NVML are not used" "open open open GPU-n1" \
    "$(run "$gpus; echo \${CUDA_VISIBLE_DEVICES%-*}" --gpus 1 --nodes n1)"
else
  # A number that is not a GPU's must not become a rule: here it would block /dev/null.
  cp -a /dev/null /dev/nvidia7
  check "a file with another device's number is blocked alone" "EACCES open $blocked" \
    "$(run 'try nvidia7 null nvidia0' --gpus 0)"
fi

umount --lazy /dev/shm
rmdir /dev/shm
unset ROWEN_AGENT_PRIVATE_SHM
start_agent n1
queues='tail -n +2 /proc/sysvipc/msg | wc -l'
check "a job on a node without /dev/shm can create a message queue" 1 "$(run "ipcmk -Q >/dev/null; $queues" --gpus 0 --nodes n1)"
check "neither another job nor the node sees that queue" "0 0" "$(run "$queues" --gpus 0 --nodes n1) $(sh -c "$queues")"
# The agents remove their cgroups when they stop.
kill "${agents[@]}"
wait "${agents[@]}"
summarize
