# Serves a model from the Hugging Face Hub with vLLM, which must be installed on every node. The flags are those of
# vLLM 0.36.
#   rowen filler deploy examples/engines/vllm.yaml
#   rowen model price qwen3-8b --input 0.10 --cached 0.01 --output 0.40
name: qwen-vllm
model: Qwen3-8B
serve: {model: qwen3-8b, engine: vllm, autoscale: true, concurrency: 32}
cache:
  # Append @COMMIT to keep one version in later deployments. For a gated or private repository, also set `token_secret`.
  from: hf://Qwen/Qwen3-8B
  name: model
  include: ["*.safetensors", "*.json", "*.txt", "*.jinja"]
resources: {gpus: 1}
instances: {min: 0, max: 8}
value_per_gpu_hour: 1.00
warm_up: 2m
# The grace period covers the drain delay, the shutdown timeout, and the time that vLLM needs to exit.
notice: 45s
withdraw: 5s
# The worker processes would exit at once on SIGTERM. The main process stops them after the last request.
sigterm: main
readiness: {http: /health}
# vLLM reads its API key from VLLM_API_KEY, which Rowen sets. It does not check the key on routes such as /invocations,
# so a middleware requires it everywhere except on /health and /metrics. Rowen stops an instance that lacks it.
# Without --shutdown-timeout, SIGTERM aborts all requests.
# Without --enable-prompt-tokens-details, cached tokens are billed as input tokens.
# rowen.vllm lets streams with reasoning and tools move to another instance. Install Rowen's Python package beside vLLM.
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
  exec vllm serve "$ROWEN_CACHE/model" --served-model-name qwen3-8b --host 0.0.0.0 --port "$ROWEN_PORT" \
    --max-num-seqs 32 --shutdown-timeout 30 --enable-prompt-tokens-details --middleware require_key.RequireKey \
    --middleware rowen.vllm.Continuation --reasoning-parser qwen3 --enable-auto-tool-choice --tool-call-parser hermes
