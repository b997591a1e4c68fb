# NVIDIA's ft_launcher trains on two nodes, and the extra replica is its spare. See docs/guides/long-runs.md.
name: ft-launcher
until: train
restarts: 3
env:
  CHECKPOINT: /tmp/ft-launcher.pt
roles:
  - name: control
    resources: {gpus: 0}
    readiness: {tcp: true}
    command: exec nvrx-control --nnodes 2:3 --rdzv-endpoint "$MASTER_ADDR:$ROWEN_PORT" --ft-enable-log-server false
  - name: train
    after: control
    replicas: 2
    max_replicas: 3
    resources: {gpus: 8}
    # The launcher needs a unique number, and SLURM_PROCID starts at 0 in each replica.
    command: >-
      CROSS_SLURM_PROCID=$ROWEN_ROLE_RANK
      exec ft_launcher --nnodes 2:3 --max-restarts 100
      --ft-initial-rank-heartbeat-timeout 600 --ft-rank-heartbeat-timeout 30
      --rdzv-backend c10d --rdzv-endpoint "$ROWEN_ROLE_CONTROL_ADDR:$ROWEN_ROLE_CONTROL_PORT" --rdzv-conf is_host=false
      examples/roles/ft_launcher_train.py
