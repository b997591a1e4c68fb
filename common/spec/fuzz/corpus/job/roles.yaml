name: loop
until: train
below_min: 5m
topology: {required: block}
roles:
  - {name: head, resources: {gpus: 0}, readiness: {tcp: true}, command: serve}
  - {name: train, after: [head], replicas: 2, max_replicas: 8, workers: 2, env: {A: b}, command: [train]}
