# A filler that serves a real, small language model. It is scheduled on idle GPUs, but computes on the CPU.
#   python3 -m venv /tmp/smollm
#   /tmp/smollm/bin/pip install --no-deps -r examples/smollm/requirements.txt
#   rowen filler deploy examples/smollm/filler.yaml --set env.PYTHON=/tmp/smollm/bin/python
#   rowen filler show smollm    # prints the address of each instance
#   curl -d '{"prompt": "The capital of France is", "max_tokens": 16}' ADDRESS/v1/completions
# Run these commands from the repository root, because instances start in the directory where you deploy the filler.
name: smollm
model: SmolLM2-135M-Instruct
resources: {gpus: 1}
instances: {min: 0, max: 2}
value_per_gpu_hour: 0.35
warm_up: 2s      # imports and model loading take 0.9 s on an idle machine
notice: 20s      # serve.py accepts at most 4 requests of 256 tokens, which take 14 s on one core
withdraw: 1s     # drain delay: removed from the endpoints, but still serving
readiness: {http: /health, period: 500ms}
command: exec "${PYTHON:-python3}" examples/smollm/serve.py
