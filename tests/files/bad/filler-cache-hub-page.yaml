name: chat
instances: { min: 0, max: 4 }
command: exec ./serve
cache: https://huggingface.co/HuggingFaceTB/SmolLM2-135M-Instruct
