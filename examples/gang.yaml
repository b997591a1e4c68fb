# A gang of four workers in one block, with a checkpoint that survives preemption:
#   rowen submit --follow examples/gang.yaml
#   rowen job requeue gang      # in another terminal; the job resumes from its checkpoint
name: gang
workers: 4
resources:
  gpus: 8
topology:
  required: block
env:
  STEPS: 20
command: |
  # Each rank counts steps. The checkpoint is the number of the last step.
  checkpoint=/tmp/rowen-gang-$ROWEN_TENANT-$ROWEN_JOB_ID-$RANK
  step=$(cat "$checkpoint" 2>/dev/null || echo 0)
  echo "rank $RANK of $WORLD_SIZE: attempt $ROWEN_ATTEMPT begins at step $step; rank 0 is at $MASTER_ADDR:$MASTER_PORT"
  # SIGTERM is the preemption notice. Save and exit within the grace period.
  trap 'echo "$step" > "$checkpoint"; echo "rank $RANK: saved step $step"; exit 0' TERM
  while [ "$step" -lt "$STEPS" ]; do
    step=$((step + 1))
    sleep 0.5
  done
  rm -f "$checkpoint"
  echo "rank $RANK: done after $step steps"
working_dir: /tmp
time_limit: 10m
notice: 10s
restarts: 2
checkpoint_interval: 1s
