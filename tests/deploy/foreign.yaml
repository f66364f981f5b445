# The fields that the chart may use in custom resources, according to their definitions. All others are refused. `pod`
# stands for a pod template, which is checked with Kubernetes' schema.
LeaderWorkerSet leaderworkerset.x-k8s.io/v1:
  leaderWorkerTemplate!: {size: integer, restartPolicy: [None, RecreateGroupOnPodRestart, RecreateGroupAfterStart], workerTemplate!: pod}
  replicas: integer
  rolloutStrategy: {type!: string, rollingUpdateConfiguration: {maxUnavailable: integer}}
HTTPRoute gateway.networking.k8s.io/v1:
  parentRefs: &parents [{name!: string, namespace: string, sectionName: string, port: integer, kind: string, group: string}]
  hostnames: [string]
  rules: [{backendRefs: [{name!: string, port: integer}], timeouts: {request: string, backendRequest: string}}]
GRPCRoute gateway.networking.k8s.io/v1:
  parentRefs: *parents
  hostnames: [string]
  rules: [{backendRefs: [{name!: string, port: integer}]}]
BackendTLSPolicy gateway.networking.k8s.io/v1:
  targetRefs!: [{group!: string, kind!: string, name!: string, sectionName: string}]
  validation!: {hostname!: string, caCertificateRefs: [{group!: string, kind!: string, name!: string}]}
Certificate cert-manager.io/v1:
  secretName!: string
  issuerRef!: {name!: string, kind: string, group: string}
  dnsNames: [string]
  usages: [string]
  privateKey: {algorithm: [RSA, ECDSA, Ed25519], size: integer}
ScaledObject keda.sh/v1alpha1:
  scaleTargetRef!: {apiVersion: string, kind: string, name!: string}
  minReplicaCount: integer
  maxReplicaCount: integer
  cooldownPeriod: integer
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        scaleDown:
          stabilizationWindowSeconds: integer
          policies: [{type: [Pods, Percent], value: integer, periodSeconds: integer}]
  triggers!: [{type!: string, metricType: [AverageValue, Value, Utilization], metadata!: {serverAddress: string, query: string, threshold: string}}]
PodMonitor monitoring.coreos.com/v1:
  selector!: {matchLabels: texts}
  podMetricsEndpoints!: [{port: string, interval: string}]
PrometheusRule monitoring.coreos.com/v1:
  groups: [{name!: string, interval: string, rules: [{record: string, alert: string, expr!: string, for: string, labels: texts, annotations: texts}]}]
