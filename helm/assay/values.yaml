# The settings for Kubernetes. Assay's own settings are TOML and are passed on unchanged: `config` of the gateway and of
# a model's shards. `assay config show gateway` and `assay config show shard` print all of them.

image:
  # The registry and path to which `make images` pushed the images. If it is empty, the chart of a release pulls `assay`
  # and `assay-cuda` from the release's registry, and the chart of a clone expects them on the nodes.
  registry: ""
  # Image tag; the chart's appVersion by default. An image name below with its own tag or digest overrides it.
  tag: ""
  # Image for shards on CPUs, and by default for gateways.
  cpu: assay
  # Image for gateways, if it is not `cpu`. With a tag of its own, gateways are upgraded before the shards.
  gateway: ""
  # Image for shards on GPUs.
  cuda: assay-cuda
  # Image pull policy: Always, IfNotPresent or Never.
  pullPolicy: IfNotPresent
  # Names of the image pull Secrets.
  pullSecrets: []

# The models to serve, by the name that clients use. Each model has the keys of `shards`, whose values are the defaults.
# An entry with `rewards` and without `model` has no shards: it lists rewards that engines compute.
models: {}

shards:
  # The model: a folder at or below /models/NAME, where `volume` is mounted, or owner/name on the Hugging Face hub.
  model: ""
  # A Kubernetes volume with the model, without its name: persistentVolumeClaim, hostPath, nfs, or image (Kubernetes
  # 1.35 or newer). For a model of the hub it is the download cache; without a volume, each pod downloads the model.
  volume: {}
  # Number of replicas of the model.
  replicas: 1
  # Number of tensor-parallel ranks of a replica: GPUs, or threads.
  tensorParallel: 1
  # Number of pods of a replica. Each has tensorParallel / nodes ranks.
  nodes: 1
  # StatefulSet, or LeaderWorkerSet for replicas of several pods and for Kueue, if its operator is installed.
  # A change deletes all pods of the model at once.
  kind: StatefulSet
  # cpu or cuda.
  device: cpu
  # The GPUs of a pod, with device: cuda.
  gpu:
    # The name of the GPU resource on the nodes. Without `queue` and podSpec.tolerations, pods tolerate its taint.
    resource: nvidia.com/gpu
    # A ResourceClaimTemplate for a pod's GPUs, used instead of the resource (Kubernetes 1.34 or newer).
    claimTemplate: ""
  # The resource of an RDMA device, such as rdma/ib. It adds the capability IPC_LOCK, which the namespace must allow.
  rdma: ""
  # Maximum size of /dev/shm for NCCL. It counts towards the memory limit.
  sharedMemory: 8Gi
  # Settings of `assay shard`, as TOML, such as prefix_cache = "8GiB".
  config: ""
  # Additional settings of the model for gateways, as TOML, such as max_length and aliases. Set chat_template,
  # reward_head, score_label, encoder_input and bos both here and in `config`.
  gatewayConfig: ""
  # The judge with which a language model is served: the name of a built-in one, or the text of its file.
  judge: ""
  # Further judges on the same replicas, in the same form, by the name that clients use.
  judges: {}
  # The texts of reward files for this model, by the name that clients use. Only a changed adapter replaces the shards.
  rewards: {}
  # The texts of the files that these rewards name, by file name: judges, chat templates and known answers. They are
  # mounted in /etc/assay/config/rewards/NAME.
  rewardFiles: {}
  # Additional flags of `assay shard`.
  args: []
  # Environment variables, as in a container's env.
  env: []
  # Secrets to mount: NAME: SECRET is mounted at /etc/assay/NAME.
  secrets: {}
  # Additional volumes of the pod, and where to mount them in the container.
  volumes: []
  volumeMounts: []
  # Resource requests and limits, without GPUs. With device: cuda and no `queue`, those that you do not name are
  # requested: 1 CPU and 4Gi of memory for each GPU, and without a `volume`, ephemeral-storage for the download. That is
  # 4Gi plus 2Gi for each billion parameters in the model's name (58Gi for 27B), or 20Gi if the name has no size.
  resources: {}
  # Fields that override the pod's spec: nodeSelector, tolerations, affinity, priorityClassName, runtimeClassName ...
  podSpec: {}
  # Labels of the pods.
  podLabels: {}
  # Annotations of the pods.
  podAnnotations: {}
  # Maximum seconds for downloading and hashing the model.
  startupSeconds: 7200
  # Seconds from SIGTERM to SIGKILL. Must be more than patience.drain.
  terminationGracePeriodSeconds: 90
  # The Kueue LocalQueue that admits these pods. Kueue admits all pods of a StatefulSet at once and does not allow it to
  # be scaled: use kind: LeaderWorkerSet for more than one replica.
  queue: ""
  # Autoscaling with KEDA, from `replicas` to `maxReplicas`, by the waiting work and the busy time in Prometheus.
  autoscaling:
    # Maximum number of replicas; 0 disables autoscaling.
    maxReplicas: 0
    # The URL of Prometheus.
    prometheus: http://prometheus-operated.monitoring.svc:9090
    # Target number of waiting tokens per replica.
    waitingTokens: 200000
    # Target wait of the oldest conversation in seconds.
    waitingSeconds: 30

gateway:
  # Number of gateways. Each of them can handle any request.
  replicas: 2
  # Settings of `assay gateway`, as TOML. The chart adds limits.lame_duck = "5s" unless it is set.
  config: ""
  # Additional flags of `assay gateway`.
  args: []
  # The same as for shards, from env to podAnnotations.
  env: []
  secrets: {}
  volumes: []
  volumeMounts: []
  resources:
    requests: {cpu: "1", memory: 1Gi}
  podSpec: {}
  podLabels: {}
  podAnnotations: {}
  # Maximum seconds for downloading and loading tokenizers.
  startupSeconds: 600
  # Seconds in which a terminating gateway still accepts requests, until load balancers have removed it.
  preStopSeconds: 5
  # Seconds from SIGTERM to SIGKILL. Must be more than the sum of preStopSeconds, limits.lame_duck and limits.drain.
  terminationGracePeriodSeconds: 60
  # Permit an Ingress or a route without API keys, and a LoadBalancer or a NodePort without API keys or `tls.clients`.
  # Set it only if your own proxy checks the clients.
  allowOpen: false
  service:
    # ClusterIP, NodePort or LoadBalancer.
    type: ClusterIP
    # Annotations for the cloud provider's load balancer.
    annotations: {}
  # Autoscaling with a HorizontalPodAutoscaler, from `replicas` to `maxReplicas`.
  autoscaling:
    # Maximum number of gateways; 0 disables autoscaling.
    maxReplicas: 0
    # Target CPU utilisation in percent of the requested CPU.
    cpu: 70
    # Target number of requests per gateway that wait for tokenization; 0 disables this metric. Requires an adapter for
    # pod metrics.
    waitingCalls: 0
  ingress:
    # Host name; empty for no Ingress.
    host: ""
    # The IngressClass; the cluster's default if empty.
    className: ""
    # Annotations that make your ingress controller use HTTP/2 to the gateways, which gRPC requires.
    annotations: {}
    # The Secret with the host's certificate.
    tlsSecret: ""
  # Routes of the Gateway API; created if parentRefs is set. Use one kind of route for a host name. An HTTPRoute
  # supports gRPC, too.
  httpRoute:
    parentRefs: []
    hostnames: []
    annotations: {}
    # Request timeout. "0s" disables it, because trainers wait for minutes while the queue is full.
    timeouts: {request: 0s}
  # A GRPCRoute has no timeouts; set them with your implementation's own policy.
  grpcRoute:
    parentRefs: []
    hostnames: []
    annotations: {}
  # TLS for clients.
  tls:
    # A Secret with tls.crt and tls.key.
    secret: ""
    # Alternatively, the cert-manager issuer that creates the Secret, in the form of `tls.issuer` below.
    issuer: {}
    # Additional DNS names in the issued certificate, besides those of the Service.
    names: []
    # Require client certificates that are signed by the ca.crt in the Secret.
    clients: false
    # Settings for routes of the Gateway API, which verify the gateways' certificate. `hostname` is the name in it, by
    # default that of the Service. `authority` is the object with the ca.crt, such as {kind: ConfigMap, name: ...}; by
    # default the same Secret.
    hostname: ""
    authority: {}

# Mutual TLS between gateways, shards and the chart's etcd. Turning it on or off later needs a new etcd: docs/runbook.md.
tls:
  # A Secret with tls.crt, tls.key and ca.crt. docs/guide/kubernetes.md lists the names that the certificate needs.
  secret: ""
  # Alternatively, the cert-manager issuer that creates the Secret: {name: ..., kind: Issuer or ClusterIssuer}. Use a
  # certificate authority that signs nothing else.
  issuer: {}

etcd:
  # The endpoints of your own etcd, such as https://host:2379. Set TLS and credentials under [registry] in each config.
  # If empty, the chart installs etcd.
  endpoints: []
  # The image with etcd and etcdctl, version 3.4 or newer.
  image: registry.k8s.io/etcd:3.6.8-0
  shell:
    # An image with a statically linked BusyBox, for the script with which a node that has lost its disk joins again.
    # If empty, such a node does not start.
    image: docker.io/library/busybox:1.37.0-musl
  # Number of etcd nodes: 3, or 1 for a trial. Another number needs a new etcd: docs/runbook.md.
  replicas: 3
  # Disk size of each node.
  storage: 4Gi
  # The StorageClass; the cluster's default if empty.
  storageClass: ""
  # Resource requests and limits.
  resources:
    requests: {cpu: 200m, memory: 256Mi}
  # Fields that override the pod's spec.
  podSpec: {}
  # Labels and annotations of the pods.
  podLabels: {}
  podAnnotations: {}

networkPolicy:
  # Restrict access to each port to the pods that need it.
  enabled: true
  # Clients that may reach the gateways, as `from` in a NetworkPolicy; empty for all.
  clients: []
  # Pods that may scrape metrics, as `from` in a NetworkPolicy; by default all pods of the cluster.
  scrapers: [{namespaceSelector: {}}]

# Objects for the Prometheus operator and Grafana's sidecar.
monitoring:
  # Create a PodMonitor, so that Prometheus scrapes all pods.
  podMonitor: false
  # Create a PrometheusRule from files/rules.yaml: alerts, and recording rules for them and the dashboard.
  rules: false
  # Create ConfigMaps with the dashboards of files/dashboards for Grafana.
  dashboards: false
  # Labels by which the operator and the sidecar find these objects.
  labels: {grafana_dashboard: "1"}

# The address on which all processes listen; "[::]" in an IPv6 cluster.
listen: 0.0.0.0

hub:
  # A Secret with a token of the Hugging Face hub, for private models.
  secret: ""
  # The token's key in the Secret.
  key: token

# Weights to serve in place of those of `models`, without new pods. After each installation, upgrade and rollback, a Job
# loads them beside the old ones and promotes them. Pods need memory for both.
weights:
  # The weights by the name of the model, such as {m: {source: /models/m/step-2000}}. `source` is a folder at or below
  # /models/NAME, or owner/name if the model is of the hub, too. `adapter` is a LoRA adapter to merge into it.
  models: {}
  # Environment variables of the Job: ASSAY_API_KEY with a key that was created with --manages-models. Keep it when you
  # remove a model from `weights.models`: the Job then promotes its `model`.
  env: []
  # Resources of each container, and fields that override the pod's spec; also for the Job that checks the settings of
  # shards before an upgrade. Limits, nodeSelector and tolerations are those of the gateways by default.
  resources:
    requests: {cpu: 100m, memory: 64Mi}
  podSpec: {}

test:
  # Environment variables for `helm test`, such as ASSAY_API_KEY if the gateways require API keys.
  env: []
  # The same as for `weights`.
  resources:
    requests: {cpu: 100m, memory: 64Mi}
  podSpec: {}

# Labels of all objects and pods.
commonLabels: {}

# Kubernetes feature gates that are enabled in this cluster although its version disables them by default: ImageVolume,
# DynamicResourceAllocation, MaxUnavailableStatefulSet.
featureGates: []

# Additional objects, as templates.
extraObjects: []
