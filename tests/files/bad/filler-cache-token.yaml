name: chat
instances: { min: 0, max: 4 }
command: exec ./serve
cache: { from: "hf://owner/model", token_secret: hf_xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx }
