# A Ray cluster whose head has no GPU. The job ends with the program on the head.
name: ray
until: head
notice: 10s
env:
  PYTHON: python3
  RAY_USAGE_STATS_ENABLED: 0
  # Whoever can reach the head can run code as you. On a shared network, use `token`, with RAY_AUTH_TOKEN from a secret.
  RAY_AUTH_MODE: disabled
roles:
  - name: head
    resources: {gpus: 0}
    readiness: {tcp: true}
    command: |
      "$PYTHON" -m ray.scripts.scripts start --head --node-ip-address "$MASTER_ADDR" --port "$ROWEN_PORT" \
        --num-cpus 0 --num-gpus 0 --include-dashboard false --object-store-memory 100000000 \
        --min-worker-port 0 --max-worker-port 0 &&
      exec "$PYTHON" examples/roles/ray_tasks.py
  - name: worker
    after: head
    replicas: 2
    max_replicas: 3
    resources: {gpus: 1}
    # Replicas that start together on one node would choose the same socket names in a shared directory.
    command: |
      exec "$PYTHON" -m ray.scripts.scripts start --block --node-ip-address "$MASTER_ADDR" \
        --address "$ROWEN_ROLE_HEAD_ADDR:$ROWEN_ROLE_HEAD_PORT" --num-cpus 1 --num-gpus 1 --object-store-memory 100000000 \
        --min-worker-port 0 --max-worker-port 0 --temp-dir "${TMPDIR:-/tmp}/ray$ROWEN_REPLICA"
