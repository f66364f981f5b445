# Eight to sixteen replicas for two trainers, one of which has three times the weight of the other. With your own etcd
# and TLS.
image: {registry: registry.example.com/lab}
models:
  8b:
    model: Skywork/Skywork-Reward-Llama-3.1-8B-v0.2
    # downloaded once per node
    volume: {hostPath: {path: /var/cache/assay, type: Directory}}
    device: cuda
    podSpec:
      nodeSelector: {nvidia.com/gpu.product: NVIDIA-H100-80GB-HBM3}
    replicas: 8
    autoscaling: {maxReplicas: 16}
    config: |
      [registry]
      user = "assay"
      password_file = "/etc/assay/etcd/password"
    secrets: {etcd: assay-etcd}
gateway:
  replicas: 3
  config: |
    [tenants]
    ppo-run = 3
    grpo-run = 1

    [registry]
    user = "assay"
    password_file = "/etc/assay/etcd/password"
  secrets: {etcd: assay-etcd}
  autoscaling: {maxReplicas: 8}
etcd:
  endpoints: ["https://etcd-0.lab:2379", "https://etcd-1.lab:2379", "https://etcd-2.lab:2379"]
tls:
  issuer: {name: assay, kind: Issuer}
monitoring: {podMonitor: true, rules: true, dashboards: true}
