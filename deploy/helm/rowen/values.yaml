# See docs/getting-started/kubernetes.md. Install the chart once per Kubernetes cluster, in a namespace of its own.

image:
  # Required. Build the image with deploy/image/build.sh, and push it to your registry.
  repository: ""
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

podAnnotations: {}

# The placement of all pods except the agents'.
controlPlane:
  # These pods hold the CA's key or powerful certificates, so by default they avoid the nodes that run users' tasks.
  allowOnAgentNodes: false
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

# Set `addresses` to use replicas outside Kubernetes. The chart then installs only rowen-kube and the agents.
external:
  # HOST:PORT of each replica.
  addresses: []
  # A Secret with `ca.crt`, `tls.crt` and `tls.key` of the role `kube` (or of an operator), for rowen-kube.
  tlsSecret: ""
  # A Secret with a join token for nodes in `token`. Not needed if agent.enabled is false.
  joinTokenSecret: ""

replicas:
  # Before you lower this, run `rowen cluster remove` for the replicas of the last pods.
  count: 3
  # HOST:PORT of each replica, if you route your own addresses to port 7077 of the pods. Pods and nodes must be able to
  # reach them. The default is the cluster IPs of the Services rowen-replica-N. You cannot change a replica's address.
  addresses: []
  # Additional lines of serve.toml, such as a [login] table.
  config: ""
  extraArgs: []
  storage: {size: 20Gi, className: ""}
  resources:
    requests: {cpu: "1", memory: 1Gi}

gateway:
  # Set this to 0 if you host no models.
  count: 2
  # A Secret with `tls.crt` and `tls.key`. Gateways need either this or `allowHttp`.
  httpsSecret: ""
  # Serve clients over plain HTTP, for example behind an Ingress that provides TLS.
  allowHttp: false
  service: {type: ClusterIP, port: 8080, annotations: {}}
  extraArgs: []
  # To serve batches, set `url` or `claim`. See docs/reference/gateway.md.
  batches:
    # s3://BUCKET/PREFIX, and a Secret with the AWS_* environment variables.
    url: ""
    secret: ""
    # An existing ServiceAccount whose cloud role can use the bucket, instead of the Secret.
    serviceAccount: ""
    # An existing PersistentVolumeClaim that all gateways can write to.
    claim: ""
  # For usage reports that have not been sent yet.
  storage: {size: 1Gi, className: ""}
  resources:
    requests: {cpu: 500m, memory: 768Mi}

kube:
  count: 2
  # The configuration file of rowen-kube. See docs/reference/kubernetes.md.
  config:
    namespaces:
      - match: "*"
    scheduler_names: [rowen]
    resume_kueue_jobs: true
  resources:
    requests: {cpu: 200m, memory: 256Mi}

# An agent runs on each node with the label rowen.dev/agent=true.
agent:
  enabled: true
  # The agent's --task-user, for tasks other than pods. By default, a job runs as its user, who must exist on the nodes,
  # and a filler, tenant or buyer without an account receives its own user ID.
  taskUser: ""
  # Lets a reimaged machine take over the name of a node that is down. See docs/guides/security.md for the risk.
  rejoin: false
  # For the agent's executable, key, tasks and logs. It must not be mounted with noexec. You cannot change it later.
  hostDir: /var/lib/rowen-host
  kubeletDir: /var/lib/kubelet
  criSocket: /run/containerd/containerd.sock
  cdiDir: /var/run/cdi
  # The directory below which the NVIDIA driver is installed, such as /run/nvidia/driver. By default, the agent finds it.
  driverRoot: ""
  # The UDP port that must be open between the nodes.
  witnessPort: 7078
  # For example, [--cpusets] or [--simulate-gpus=8].
  extraArgs: []
  maxUnavailable: 1
  tolerations:
    - operator: Exists
  priorityClassName: ""
  # These apply to the pod that installs the agent, and not to the agent or its tasks.
  resources:
    requests: {cpu: 10m, memory: 32Mi}

deviceClass:
  # Set this to "" if the feature gate DRAExtendedResource is off.
  extendedResourceName: nvidia.com/gpu

admissionPolicy:
  # Rejects pods that name both Rowen's scheduler and a node, and keeps pods from sharing a claim for Rowen's GPUs.
  # Also warns about pods that request GPUs without naming a scheduler.
  enabled: true

# Keeps privileged pods and NVIDIA's runtime, which reach every GPU of a node, away from the nodes that have an agent.
gpuAccessPolicy:
  enabled: false
  # List the namespaces of your node plugins, such as those for networks and storage. The chart's own is always exempt.
  exemptNamespaces: [kube-system, gpu-operator, nvidia-dra-driver-gpu]
  runtimeClasses: [nvidia, nvidia-cdi, nvidia-legacy]
