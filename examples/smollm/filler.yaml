# Serves SmolLM2, a small language model from the Hugging Face Hub, with llama.cpp. Instances are scheduled on idle GPUs
# but compute on the CPU, so this example also works with `rowen dev`.
#
# Install llama.cpp, for example from conda-forge. Then run these commands from the repository root:
#   python3 -m venv /tmp/smollm && /tmp/smollm/bin/pip install -r examples/smollm/requirements.txt
#   rowen filler deploy examples/smollm/filler.yaml --set 'serve.teams=["*"]' \
#     --set env.PYTHON=/tmp/smollm/bin/python --set env.LLAMA_SERVER="$(command -v llama-server)"
# Clients call the model `smollm2` through a gateway, with a key from `rowen key create`.
name: smollm
model: SmolLM2-135M-Instruct
serve: {model: smollm2, engine: llama.cpp, concurrency: 4}
cache:
  from: hf://HuggingFaceTB/SmolLM2-135M-Instruct@12fd25f77366fa6b3b4b768ec3050bf629380bac
  name: smollm2
  include: [config.json, tokenizer.json, tokenizer_config.json, model.safetensors]
resources: {gpus: 1}
instances: {min: 0, max: 2}
value_per_gpu_hour: 0.35
warm_up: 10s
# llama-server has no shutdown timeout, and SIGTERM aborts its requests. The drain delay (`withdraw`), during which an
# instance receives no new requests, therefore takes most of the grace period (`notice`).
notice: 20s
withdraw: 18s
readiness: {http: /health, period: 500ms}
# llama.cpp reads only GGUF files, so each instance converts the weights first. The converted file is unlinked once it
# is open, so that it does not outlive the instance. llama-server reads its API key from LLAMA_API_KEY, which Rowen sets.
command: |
  set -e
  export OMP_NUM_THREADS=1 MKL_NUM_THREADS=1
  "${PYTHON:-python3}" examples/smollm/convert.py "$ROWEN_CACHE/smollm2" "$ROWEN_TASK_DIR/model.gguf"
  exec 3<"$ROWEN_TASK_DIR/model.gguf"
  rm "$ROWEN_TASK_DIR/model.gguf"
  exec "${LLAMA_SERVER:-llama-server}" --model /dev/fd/3 --alias smollm2 --host 0.0.0.0 --port "$ROWEN_PORT" \
    --parallel 4 --ctx-size 8192 --threads 1 --threads-batch 1
