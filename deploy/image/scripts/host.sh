#!/bin/sh
# Controls the agent that the Helm chart has installed on this host. Usage: host.sh start|stop|pid|log
#
# Nothing here survives a reboot. The chart's pod starts the agent again if the node still belongs to Rowen.
set -eu
dir=$(cd "$(dirname "$0")/.." && pwd)
unit=rowen-helm-agent.service
run=/run/rowen-helm-agent
cd /

systemd_start() {
  if systemctl is-active --quiet rowen-agent.service; then
    echo "error: rowen-agent.service already runs on this node; stop it, or remove the label rowen.dev/agent" >&2
    exit 1
  fi
  # deploy/systemd/rowen-agent.service explains these settings.
  cat >$run/unit <<END
[Unit]
Description=Rowen agent (installed by Helm)
StartLimitIntervalSec=0

[Service]
ExecStart=/bin/sh $dir/bin/start.sh
SyslogIdentifier=rowen-agent
Environment=ROWEN_AGENT_SYSTEMD_SCOPE=rowen-tasks
KillMode=process
Delegate=yes
OOMPolicy=continue
Restart=always
RestartSec=1
LimitMEMLOCK=infinity
LimitSTACK=8M:infinity
LimitNOFILE=1048576
TasksMax=infinity
END
  # Reload only if necessary, because containers that got their GPUs from NVIDIA's legacy hook can lose them.
  if [ ! -e /run/systemd/system/$unit ]; then
    cp $run/unit /run/systemd/system/$unit
  elif ! cmp -s $run/unit /run/systemd/system/$unit; then
    cp $run/unit /run/systemd/system/$unit
    systemctl daemon-reload
  fi
  if [ -e "$dir/needs-restart" ]; then systemctl restart $unit; else systemctl start $unit; fi
}
systemd_stop() { systemctl stop $unit; }
systemd_pid() { systemctl show --value --property MainPID $unit | grep -vx 0 || true; }
systemd_log() { exec journalctl --follow --output cat --lines 50 --unit $unit; }

# Prints the ID of the agent or the supervisor if it is running. The command line guards against a reused ID.
find_process() {
  if [ -s "$run/$1" ] && grep -qsF "$dir/bin/" "/proc/$(cat "$run/$1")/cmdline"; then cat "$run/$1"; fi
}

terminate() { for pid in $(find_process "$1"); do kill "$pid"; done; }

join_cgroups_of_init() {
  while IFS=: read -r _ controllers path; do
    mount=$(awk -v first="${controllers%%,*}" '
      first == "" ? $3 == "cgroup2" : $3 == "cgroup" && index("," $4 ",", "," first ",") { print $2; exit }' /proc/mounts)
    [ -z "$mount" ] || echo $$ >"$mount$path/cgroup.procs"
  done </proc/1/cgroup
}

# The runtime kills every process in a container's cgroups, so this shell must leave them.
leave_pod() {
  if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    # cgroup v2 limits tasks only below a cgroup without processes. The agent creates theirs beside `rowen-agent`.
    mkdir -p /sys/fs/cgroup/rowen/rowen-agent
    echo $$ >/sys/fs/cgroup/rowen/rowen-agent/cgroup.procs
  else
    join_cgroups_of_init
  fi
  # Tasks would inherit the pod's score.
  echo 0 >/proc/$$/oom_score_adj || echo "warning: cannot reset the agent's OOM score" >&2
}

plain_start() {
  [ ! -e "$dir/needs-restart" ] || terminate agent
  [ -z "$(find_process supervisor)" ] || return 0
  leave_pod
  (umask 077 && : >>"$dir/agent.log")
  # With `&`, the process would ignore SIGINT, and tasks would inherit that.
  setsid --fork sh "$dir/bin/host.sh" supervise </dev/null >>"$dir/agent.log" 2>&1
}
plain_supervise() {
  echo $$ >$run/supervisor
  while true; do
    if [ -z "$(find_process agent)" ]; then
      sh -c 'echo $$ >"$1" && exec sh "$2"' sh $run/agent "$dir/bin/start.sh" || true
    fi
    sleep 1
  done
}
plain_stop() { terminate supervisor && terminate agent; }
plain_pid() { find_process agent; }
plain_log() { exec tail -n 50 -F "$dir/agent.log"; }

if [ -d /run/systemd/system ]; then manager=systemd; else manager=plain; fi
case ${1:-} in
  start)
    mkdir -p $run
    "${manager}_start"
    [ ! -e "$dir/needs-restart" ] || mv "$dir/needs-restart" "$dir/restarted"
    ;;
  stop | pid | log | supervise) "${manager}_$1" ;;
  *) echo "Usage: $0 start|stop|pid|log" >&2 && exit 2 ;;
esac
