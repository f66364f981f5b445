{{- $parts := list (dict "root" . "part" "gateway") }}
{{- range $name, $model := fromYaml (include "assay.models" .) }}
{{- /* Kubernetes rounds a share up, and applies it to the number that an autoscaler has chosen */}}
{{- $budget := gt (max $model.replicas $model.autoscaling.maxReplicas) 10 | ternary "10%" 1 }}
{{- $parts = append $parts (dict "root" $ "part" "shards" "model" $name "suffix" $name "budget" $budget) }}
{{- end }}
{{- if not .Values.etcd.endpoints }}
{{- $parts = append $parts (dict "root" . "part" "etcd") }}
{{- end }}
{{- range $part := $parts }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{- include "assay.metadata" $part | nindent 2 }}
spec:
  maxUnavailable: {{ $part.budget | default 1 }}
  # pods that are not ready do not block a node drain
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "assay.selector" $part | nindent 6 }}
{{- end }}
