nodes:
  - names: node1
    gpu: { model: H100, count: 8 }
