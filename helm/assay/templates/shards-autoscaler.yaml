{{- range $name, $model := fromYaml (include "assay.models" .) }}
{{- with $model.autoscaling }}
{{- if .maxReplicas }}
{{- $of := printf "{namespace=%q,model=%q}" $.Release.Namespace $name }}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata: {{- include "assay.metadata" (dict "root" $ "part" "shards" "model" $name "suffix" $name) | nindent 2 }}
spec:
  scaleTargetRef:
    apiVersion: {{ eq $model.kind "StatefulSet" | ternary "apps/v1" "leaderworkerset.x-k8s.io/v1" }}
    kind: {{ $model.kind }}
    name: {{ include "assay.name" $ }}-{{ $name }}
  minReplicaCount: {{ $model.replicas }}
  maxReplicaCount: {{ .maxReplicas }}
  # loading a model takes minutes, so replicas are removed one at a time, and only after 15 minutes of lower load
  cooldownPeriod: 900
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        scaleDown:
          stabilizationWindowSeconds: 900
          policies: [{type: Pods, value: 1, periodSeconds: 60}]
  triggers:
    - type: prometheus
      metadata:
        serverAddress: {{ .prometheus | quote }}
        query: sum(assay_gateway_waiting_tokens{{ $of }})
        threshold: {{ .waitingTokens | quote }}
    # scales in proportion to the wait of the oldest conversation
    - type: prometheus
      metricType: Value
      metadata:
        serverAddress: {{ .prometheus | quote }}
        query: max(assay_gateway_waiting_oldest_seconds{{ $of }})
        threshold: {{ .waitingSeconds | quote }}
    # nothing waits while the replicas keep up, so this keeps as many as are busy for four fifths of the time
    - type: prometheus
      metadata:
        serverAddress: {{ .prometheus | quote }}
        query: sum(rate(assay_shard_busy_seconds_sum{{ $of }}[5m]))
        threshold: "0.8"
{{- end }}
{{- end }}
{{- end }}
