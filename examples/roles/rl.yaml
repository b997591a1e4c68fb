# A reinforcement learning loop. One trainer learns from the episodes of as many rollout workers as there are idle GPUs.
name: rl
until: trainer
notice: 5s
command: [python3, examples/roles/rl.py]
env:
  PYTHONPATH: python/src
  UPDATES: 150
roles:
  - name: trainer
    resources: {gpus: 8}
    readiness: {http: /policy}
  - name: rollout
    after: trainer
    replicas: 1
    max_replicas: 6
    resources: {gpus: 4}
