# Serves a model on 16 GPUs of two nodes with SGLang, which must be installed on every node. The flags are those of
# SGLang 1.0.
#   rowen filler deploy examples/engines/sglang-two-nodes.yaml
#   rowen model price deepseek-r1 --input 0.50 --cached 0.05 --output 2.00
# See sglang.yaml for the settings that do not concern several nodes.
name: deepseek-sglang
model: DeepSeek-R1
serve: {model: deepseek-r1, engine: sglang, autoscale: true, concurrency: 32}
cache:
  from: hf://deepseek-ai/DeepSeek-R1
  name: model
  include: ["*.safetensors", "*.json", "*.txt", "*.jinja"]
workers: 2
resources: {gpus: 8}
topology: {required: block}
instances: {min: 0, max: 8}
value_per_gpu_hour: 1.00
warm_up: 10m
notice: 45s
withdraw: 5s
sigterm: main
readiness: {http: /health, period: 5s, timeout: 25s}
# --dist-timeout lets one worker wait while the other downloads the model.
command: |
  (umask 077 && echo "api-key: '$ROWEN_API_KEY'" >"$ROWEN_TASK_DIR/key.yaml") || exit
  exec sglang serve --model-path "$ROWEN_CACHE/model" --served-model-name deepseek-r1 --host 0.0.0.0 --port "$ROWEN_PORT" \
    --max-running-requests 32 --config "$ROWEN_TASK_DIR/key.yaml" --enable-cache-report --enable-metrics \
    --reasoning-parser deepseek-r1 --dist-timeout 3600 --tp-size "$((8 * ROWEN_WORKERS))" \
    --nnodes "$ROWEN_WORKERS" --node-rank "$ROWEN_RANK" --dist-init-addr "$MASTER_ADDR:$MASTER_PORT"
