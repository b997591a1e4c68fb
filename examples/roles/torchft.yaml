# Fault-tolerant training with torchft. A replica that fails or is preempted rejoins, and the others keep training.
name: torchft
until: train
notice: 10s
env:
  PYTHON: python3
  STEPS: 300
roles:
  - name: lighthouse
    resources: {gpus: 0}
    readiness: {tcp: true}
    command: exec "$PYTHON" examples/roles/torchft_train.py
  - name: train
    after: lighthouse
    replicas: 2
    max_replicas: 4
    restarts: 100
    resources: {gpus: 8}
    command: exec "$PYTHON" examples/roles/torchft_train.py
