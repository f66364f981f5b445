# Two replicas of the 27B model, each on two GPUs of one node, from a claim that can be mounted by many nodes.
image: {registry: registry.example.com/lab}
models:
  27b:
    model: /models/27b/Skywork-Reward-Gemma-2-27B-v0.2
    volume: {persistentVolumeClaim: {claimName: models}}
    device: cuda
    podSpec:
      nodeSelector: {nvidia.com/gpu.product: NVIDIA-H100-80GB-HBM3}
    replicas: 2
    tensorParallel: 2
    resources:
      requests: {cpu: "8", memory: 32Gi}
