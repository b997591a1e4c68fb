name: Llama-3.1-8B
command: |
  #!/bin/bash
  source ./settings.sh
working_dir: ~/runs
env:
  COUNTRY: NO
  DEBUG: True
  SHUFFLE: on
  RUN: 1_000
  MASK: 0o755
  LR: 1e-4
  VERSION: 3.10
