# Data-parallel training in JAX with one worker per node. It computes on the CPU, even if the GPUs are real.
#   python3 -m venv /tmp/jax && /tmp/jax/bin/pip install -r examples/jax/requirements.txt
#   rowen submit --follow examples/jax/job.yaml --set env.PYTHON=/tmp/jax/bin/python
# Run these commands from the repository root, because tasks start in the directory where you run `rowen submit`.
name: jax-train
workers: 4
resources: {gpus: 8}
topology: {preferred: block}
command: exec "${PYTHON:-python3}" examples/jax/train.py
env:
  JAX_PLATFORMS: cpu
  STEPS: 400
  CHECKPOINT_EVERY: 25
time_limit: 30m
notice: 10s  # grace period; a step and a checkpoint take well under a second
restarts: 2
checkpoint_interval: 2s
