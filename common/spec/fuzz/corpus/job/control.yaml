name: &name sweep
command:
  python train.py
  --lr 0.1
array: 1-7:2%3
after: ["ok:4_[1-3]", any:5]
begin: tomorrow 9:00[Europe/Berlin]
signal: USR1@1.5min
output: logs/%A_%3a.out
nodes: {only: "node[1-4]"}
env: {RUN: *name, TOKEN: {secret: hf}}
