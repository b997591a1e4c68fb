name: a
env: {T: “run 1”, NOTE: it’s fine}
command: [python, t.py, –lr]
