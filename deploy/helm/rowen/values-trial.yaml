# Values for trying Rowen on one node with two cores and no GPUs. Do not use them in production.
controlPlane:
  allowOnAgentNodes: true
replicas:
  count: 1
  storage: {size: 2Gi}
  resources:
    requests: {cpu: 10m, memory: 256Mi}
gateway:
  count: 0
kube:
  count: 1
  resources:
    requests: {cpu: 10m, memory: 64Mi}
agent:
  extraArgs: [--simulate-gpus=8]
