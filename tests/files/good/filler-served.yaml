name: chat
resources: { gpus: 1 }
instances: { min: 0, max: 4 }
serve:
  model: smollm2
  engine: llama.cpp
  autoscale: { idle: 10m }
  concurrency: 8
  tenant: acme
cache:
  - from: hf://HuggingFaceTB/SmolLM2-135M-Instruct@main
    include: ["*.safetensors", "*.json"]
    token_secret: hub
    private: true
command: exec ./serve --port $ROWEN_PORT
