# Serves a model from the Hugging Face Hub with SGLang, which must be installed on every node. The flags are those of
# SGLang 1.0.
#   rowen filler deploy examples/engines/sglang.yaml
#   rowen model price qwen3-8b --input 0.10 --cached 0.01 --output 0.40
name: qwen-sglang
model: Qwen3-8B
serve: {model: qwen3-8b, engine: sglang, autoscale: true, concurrency: 32}
cache:
  # Append @COMMIT to keep one version in later deployments. For a gated or private repository, also set `token_secret`.
  from: hf://Qwen/Qwen3-8B
  name: model
  include: ["*.safetensors", "*.json", "*.txt", "*.jinja"]
resources: {gpus: 1}
instances: {min: 0, max: 8}
value_per_gpu_hour: 1.00
warm_up: 2m
# SGLang has no shutdown timeout. After SIGTERM, it finishes its requests until the grace period ends.
notice: 45s
withdraw: 5s
# The worker processes would exit at once on SIGTERM. The main process stops them after the last request.
sigterm: main
# /health generates a token, and waits up to 20 s for it on a busy instance.
readiness: {http: /health, period: 5s, timeout: 25s}
# The API key is in a private file, because other users of the node could read an argument with ps.
# Without --enable-cache-report, cached tokens are billed as input tokens.
command: |
  (umask 077 && echo "api-key: '$ROWEN_API_KEY'" >"$ROWEN_TASK_DIR/key.yaml") || exit
  exec sglang serve --model-path "$ROWEN_CACHE/model" --served-model-name qwen3-8b --host 0.0.0.0 --port "$ROWEN_PORT" \
    --max-running-requests 32 --config "$ROWEN_TASK_DIR/key.yaml" --enable-cache-report --enable-metrics
