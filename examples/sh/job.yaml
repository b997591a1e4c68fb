# A gang in plain sh. Three workers start together and print their ranks, and rank 0 waits
# until all of them have checked in.
#   rowen submit --follow examples/sh/job.yaml
name: hello
workers: 3
resources: {gpus: 2}
topology: {required: block}
time_limit: 2m
notice: 5s
command: |
  echo "rank $RANK of $WORLD_SIZE on $ROWEN_NODE: GPUs $ROWEN_GPUS ($CUDA_VISIBLE_DEVICES)"
  echo "rank $RANK rendezvous $MASTER_ADDR:$MASTER_PORT"
  # sh has no networking, so the workers communicate through a shared directory.
  seats=${SHARED:-/tmp}/rowen-hello-$ROWEN_TENANT-$ROWEN_JOB_ID-$MASTER_PORT
  mkdir -p "$seats" && : > "$seats/$RANK"
  [ "$RANK" = 0 ] || exit 0
  while [ "$(ls "$seats" | wc -l)" -lt "$WORLD_SIZE" ]; do sleep 0.1; done
  echo "rank 0 sees all $WORLD_SIZE: $(ls "$seats" | tr '\n' ' ')"
  rm -r "$seats"
