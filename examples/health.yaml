# A health policy for nodes with eight H100 SXM GPUs. Apply it with `rowen health set examples/health.yaml`.
checks:
  - name: nhc
    command: /usr/sbin/nhc MARK_OFFLINE=0
    format: exit-code
    when: [start, periodic]
    interval: 5m
    retries: 1
  - name: scratch
    command: install -d -o "$SLURM_JOB_UID" "/scratch/$SLURM_JOB_ID"
    when: prolog
  - name: dcgm-quick
    command: dcgmi diag -r 1 -j -i "$ROWEN_GPUS"
    format: dcgm
    when: after-failure
    timeout: 2m
  - name: dcgm-long
    command: dcgmi diag -r 3 -j
    format: dcgm
    when: [idle, after-repair]
    interval: 7d
    gpu_model: H100
  - name: all-reduce
    command: all_reduce_perf -b 1G -e 4G -f 2 -g 8
    format: nccl
    min_bandwidth: 400
    when: [idle, after-repair]
    gpu_model: H100
max_drained: 10%
repair:
  reboots: true
  down_after: 15m
