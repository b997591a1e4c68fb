nodes:
  - names: node101-104
    gpu: { model: H100, count: 8, memory_mib: 81559 }
    cpus: 192
    memory_mib: 2097152
