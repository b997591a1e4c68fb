name: chat
instances: { min: 0, max: 4 }
command: exec ./serve
cache:
  - from: https://huggingface.co/owner/model/blob/main/model.gguf
