name: chat
instances: { min: 0, max: 4 }
command: exec ./serve
cache: { from: "hf://owner/model", include: 4 }
