name: chat
instances: { min: 0, max: 4 }
command: exec ./serve
serve: { model: "", engine: vllm }
