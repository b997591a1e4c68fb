name: chat
tenant: serving
model: smollm2-135m
resources: { gpus: 2, memory: 8192 }
instances: { min: 1, max: 16 }
value_per_gpu_hour: 0.1
warm_up: 20s
notice: 30s
withdraw: 10s
readiness: { http: /health, period: 500ms }
command: exec ./serve --port $ROWEN_PORT
env: { THREADS: 4 }
working_dir: /srv
