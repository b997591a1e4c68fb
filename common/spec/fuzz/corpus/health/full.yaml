checks:
  - {name: a, command: "exit 0", when: [start, periodic], interval: 5m, retries: 1, labels: {zone: b}}
  - {name: b, command: [perf, -g, "8"], when: idle, format: nccl, min_bandwidth: 400.5, on_failure: warn}
max_drained: 10%
probation: 12h
repair: {reboots: true, down_after: 15m, max_nodes: 4}
