name: chat
instances: { min: 0, max: 4 }
command: exec ./serve
serve: { model: m, engine: vllm, concurrency: 0, autoscale: { idle: 0s } }
