# Serves a model on 16 GPUs of two nodes with vLLM, which must be installed on every node. The flags are those of
# vLLM 0.36.
#   rowen filler deploy examples/engines/vllm-two-nodes.yaml
#   rowen model price deepseek-r1 --input 0.50 --cached 0.05 --output 2.00
# See vllm.yaml for the settings that do not concern several nodes.
name: deepseek-vllm
model: DeepSeek-R1
serve: {model: deepseek-r1, engine: vllm, autoscale: true, concurrency: 32}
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
readiness: {http: /health}
# The timeouts let one worker wait while the other downloads the model.
env: {VLLM_ENGINE_READY_TIMEOUT_S: "3600"}
command: |
  cat >"$ROWEN_TASK_DIR/require_key.py" <<'END'
  import hmac, os
  from starlette.responses import Response

  class RequireKey:
      def __init__(self, app):
          self.app, self.key = app, f"Bearer {os.environ['VLLM_API_KEY']}".encode()

      async def __call__(self, scope, receive, send):
          is_open = scope["type"] == "lifespan" or scope["path"] in ("/health", "/metrics")
          is_allowed = is_open or hmac.compare_digest(dict(scope["headers"]).get(b"authorization", b""), self.key)
          await (self.app if is_allowed else Response(status_code=401))(scope, receive, send)
  END
  export PYTHONPATH="$ROWEN_TASK_DIR${PYTHONPATH:+:$PYTHONPATH}"
  if [ "$ROWEN_RANK" != 0 ]; then set -- --headless; fi
  exec vllm serve "$ROWEN_CACHE/model" --served-model-name deepseek-r1 --host 0.0.0.0 --port "$ROWEN_PORT" \
    --max-num-seqs 32 --shutdown-timeout 30 --enable-prompt-tokens-details --middleware require_key.RequireKey \
    --middleware rowen.vllm.Continuation --reasoning-parser deepseek_r1 --distributed-timeout-seconds 3600 \
    --tensor-parallel-size 8 --pipeline-parallel-size "$ROWEN_WORKERS" \
    --nnodes "$ROWEN_WORKERS" --node-rank "$ROWEN_RANK" --master-addr "$MASTER_ADDR" --master-port "$MASTER_PORT" "$@"
