# shellcheck shell=sh disable=SC2154 # The feeder defines the lowercase variables, and the agent's command line in "$@".
# This job writes only to its node. A write to a stalled shared directory could keep it from exiting.

# The feeder reads the cause of a failure from the job's comment.
fail() {
  "$scontrol" update "JobId=$SLURM_JOB_ID" "Comment=$(printf %.300s "$1")"
  exit 1
}

if [ "$SLURM_JOB_PARTITION" != "$partition" ] || { [ -n "$qos" ] && [ "${SLURM_JOB_QOS:-$qos}" != "$qos" ]; }; then
  fail "error: Slurm has moved this job to partition $SLURM_JOB_PARTITION${SLURM_JOB_QOS:+ with QOS $SLURM_JOB_QOS}, \
where it may not be preemptible; check the site's job_submit plugin"
fi
# Tasks can read the environment of every process in the job. `exec` also discards this shell's copy of the token.
if [ -n "${SLURM_JWT:-}" ]; then
  unset SLURM_JWT
  exec /bin/sh "$0"
fi
cause=$(umask 077 && mkdir -p "$dir" 2>&1) || fail "error: cannot create $dir: ${cause##*: }"
# shellcheck disable=SC3067 # dash and bash have this test.
{ [ -O "$dir" ] && [ ! -L "$dir" ]; } || fail "error: $dir belongs to another user; choose another --node-dir"
mkdir -p "$dir/logs" "$dir/tmp"
log=$dir/logs/$SLURM_JOB_ID.log
# shellcheck disable=SC2012 # The names are numbers.
(cd "$dir/logs" && ls -t | tail -n +100 | xargs rm -f)
export TMPDIR="${TMPDIR:-$dir/tmp}"
cd "$shared" || fail "error: cannot read $shared; choose a --shared-dir that the nodes have"

trap 'is_signaled=1' TERM INT
# Slurm sends its first signal only to steps. This step takes all resources of the job.
"$srun" --export=ALL --cpu-bind=none --mpi=none --whole ${SLURM_GPUS_ON_NODE:+"--gres=gpu:$SLURM_GPUS_ON_NODE"} "$@" >"$log" 2>&1 ||
  [ -n "${is_signaled:-}" ] ||
  fail "$({ grep '^error: ' "$log" | tail -n 1; grep error "$log" | grep -v ': task 0: '; grep error "$log"; echo "it logged no error"; } | head -n 1)"
