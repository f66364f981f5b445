# A replica on two nodes with eight GPUs each and InfiniBand, as a group of the LeaderWorkerSet operator.
image: {registry: registry.example.com/lab}
models:
  27b:
    model: /models/27b
    volume: {persistentVolumeClaim: {claimName: skywork-27b}}
    kind: LeaderWorkerSet
    device: cuda
    podSpec:
      nodeSelector: {nvidia.com/gpu.product: NVIDIA-H100-80GB-HBM3}
    tensorParallel: 16
    nodes: 2
    rdma: rdma/ib
    env:
      # without this, NCCL silently takes TCP if InfiniBand does not work
      - {name: NCCL_NET, value: IB}
      - {name: NCCL_IB_HCA, value: mlx5}
    resources:
      requests: {cpu: "32", memory: 64Gi}
