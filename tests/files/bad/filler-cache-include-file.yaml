name: chat
instances: { min: 0, max: 4 }
command: exec ./serve
cache: { from: /models/m.gguf, include: "*.gguf" }
