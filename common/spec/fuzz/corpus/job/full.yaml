name: llama-70b
tenant: research
queue: nightly
priority: 700
workers: 64
processes_per_worker: 8
resources:
  gpus: 8
  gpu_model: H100
  cpus: 96
  memory: 1536GiB
topology:
  required: pod
  preferred: block
command: torchrun train.py --config 70b.yaml
env:
  STEPS: 1000
  DEBUG: false
  NCCL_DEBUG: WARN
working_dir: /data/llama
time_limit: 1-12:00:00
notice: 5m
restarts: 10
checkpoint_interval: 30m
